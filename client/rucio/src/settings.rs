//! Settings as Rucio's own client has them.

use super::{Error, Result};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The values of the section `client` of Rucio's file, without `rucio_` before their names.
#[derive(Clone, Debug, Default)]
pub struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Reads the text of a file such as `rucio.cfg`.
    pub fn read(text: &str) -> Settings {
        let lines = text.lines().map(str::trim).skip_while(|line| *line != "[client]").skip(1);
        let lines = lines.take_while(|line| !line.starts_with('['));
        let pairs = lines.filter(|line| !line.starts_with(['#', ';'])).filter_map(|line| line.split_once('='));
        let pair =
            |(key, value): (&str, &str)| (key.trim().trim_start_matches("rucio_").to_owned(), value.trim().to_owned());
        Settings(pairs.map(pair).collect())
    }

    pub fn of_file(file: &Path) -> Result<Settings> {
        let text = std::fs::read_to_string(file);
        Ok(Settings::read(&text.map_err(|error| Error::Settings(format!("cannot read {}: {error}", file.display())))?))
    }

    /// `RUCIO_HOST`, `RUCIO_ACCOUNT` and so on, or the file that `RUCIO_CONFIG` or `RUCIO_HOME` names. With `MOSO_`
    /// before them, jobs do not see the variables.
    pub fn of_environment() -> Result<Settings> {
        let variable = |name: &str| std::env::var(format!("MOSO_{name}")).or_else(|_| std::env::var(name)).ok();
        let file = variable("RUCIO_CONFIG").map(PathBuf::from);
        let file = file.or_else(|| Some(Path::new(&variable("RUCIO_HOME")?).join("etc/rucio.cfg")));
        let mut found = file.map_or_else(|| Ok(Settings::default()), |file| Settings::of_file(&file))?;
        for key in ["host", "auth_host", "account", "username", "password", "auth_token", "ca_cert", "rse"] {
            if let Some(value) = variable(&format!("RUCIO_{}", key.to_uppercase())) {
                found.0.insert(key.to_owned(), value);
            }
        }
        Ok(found)
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn get(&self, name: &str) -> Result<&str> {
        let missing = || {
            Error::Settings(format!(
                "Rucio's {name} is missing: set RUCIO_{}, or RUCIO_CONFIG to a file with it",
                name.to_uppercase()
            ))
        };
        self.find(name).ok_or_else(missing)
    }
}
