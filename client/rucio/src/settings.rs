//! Settings as Rucio's own client has them.

use crate::error::{Error, Result};
use configparser::ini::Ini;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The settings that a variable `RUCIO_NAME` can give.
const VARIABLES: &str =
    "host auth_host account username password auth_token auth_type ca_cert rse vo client_cert client_key client_proxy";

/// The values of the section `client` of Rucio's file, without `rucio_` before their names.
#[derive(Clone, Debug, Default)]
pub struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Reads the text of a file such as `rucio.cfg`.
    pub fn read(text: &str) -> Settings {
        let mut file = Ini::new();
        // A password may have `#` or `;`.
        file.set_inline_comment_symbols(Some(&[]));
        let mut sections = file.read(text.to_owned()).unwrap_or_default();
        let pair = |(key, value): (String, Option<String>)| Some((key.trim_start_matches("rucio_").into(), value?));
        Settings(sections.remove("client").into_iter().flatten().filter_map(pair).collect())
    }

    pub fn of_file(file: &Path) -> Result<Settings> {
        let text = moso_fs::text::read(file);
        Ok(Settings::read(&text.map_err(|error| Error::Settings(format!("cannot read {}: {error}", file.display())))?))
    }

    /// `RUCIO_HOST`, `RUCIO_ACCOUNT` and so on, and the file that Rucio's own client would read. With `MOSO_` before
    /// them, jobs do not see the variables.
    pub fn of_environment() -> Result<Settings> {
        let homes = ["RUCIO_HOME", "VIRTUAL_ENV", "CONDA_PREFIX"].into_iter().filter_map(variable);
        let mut usual = homes.chain(["/opt/rucio".into()]).map(|home| Path::new(&home).join("etc/rucio.cfg"));
        // A file that nobody has named may be meant for another server.
        let is_meant = variable("RUCIO_HOME").is_some() || variable("RUCIO_HOST").is_none();
        let file = variable("RUCIO_CONFIG").map(PathBuf::from).or_else(|| usual.find(|file| is_meant && file.exists()));
        let mut found = file.map_or_else(|| Ok(Settings::default()), |file| Settings::of_file(&file))?;
        for key in VARIABLES.split(' ') {
            found.0.extend(variable(&format!("RUCIO_{}", key.to_uppercase())).map(|value| (key.to_owned(), value)));
        }
        Ok(found)
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn get(&self, name: &str) -> Result<&str> {
        let missing = || {
            Error::Settings(format!(
                "the Rucio setting {name} is missing: set RUCIO_{}, or point RUCIO_CONFIG to a file that contains it",
                name.to_uppercase()
            ))
        };
        self.find(name).ok_or_else(missing)
    }

    /// A setting that names a file, with `~` and `$VARIABLES` filled in. `None` also if one of these is not set.
    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        expand(self.find(name)?, variable).map(PathBuf::from)
    }
}

fn expand(text: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let text = text.strip_prefix("~/").map_or_else(|| text.to_owned(), |rest| format!("$HOME/{rest}"));
    let mut parts = text.split('$');
    let start = parts.next()?.to_owned();
    parts.try_fold(start, |done, part| {
        let end = || part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
        let (name, rest) = part.strip_prefix('{').and_then(|part| part.split_once('}')).unwrap_or(part.split_at(end()));
        Some(done + &variable(name)? + rest)
    })
}

/// A variable of the environment. With `MOSO_` before its name, jobs do not see it.
pub fn variable(name: &str) -> Option<String> {
    [format!("MOSO_{name}"), name.to_owned()]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|is| !is.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_python_reads_it() {
        let text = "[client]\r\nRucio_Host: https://h:443\r\n; account = x\r\npassword = a#b;c=d\r\n[x]\nvo = 1";
        let found = Settings::read(text);
        let values = ["host", "account", "password", "vo"].map(|name| found.find(name));
        assert_eq!(values, [Some("https://h:443"), None, Some("a#b;c=d"), None]);
    }

    #[test]
    fn paths_may_have_variables() {
        let filled = |text| expand(text, |name| (name != "UNSET").then(|| format!("/{name}")));
        assert_eq!(filled("~/a/$B.c/${D}e").unwrap(), "/HOME/a//B.c//De");
        assert_eq!(filled("$UNSET"), None);
    }
}
