//! Keeps an installed node from starting anew when its disk is not mounted.
//!
//! An empty mount point looks like the data directory of a new node, and systemd creates that directory if it is missing.
//! So a node that `moso cluster install` has set up takes an empty directory only if it holds a permit: a copy of a token
//! that lies beside the configuration. The first start uses the permit up. The installer changes the token whenever it
//! finds no permit, which voids one that a later mount has hidden.

use super::Config;
use moso_base::error::{Error, Result};
use moso_store::DataFolder;
use std::fs;
use std::path::Path;

pub use moso_store::identity::{FIRST_START as PERMIT, IDENTITY};

/// Beside the configuration.
pub const TOKEN: &str = ".first-start";
/// The installer's name for the configuration.
const INSTALLED_FILE: &str = "node.toml";

/// Checks that the data directory of a node with the configuration `file` has this node's data, or may get it now.
///
/// # Errors
/// `Folder` if it does not; `NewerFormat`.
pub fn check(file: &Path, config: &Config) -> Result<()> {
    let has_data = DataFolder::examine(&config.data, &config.cluster, config.node)?.is_some();
    if has_data || !is_installed(file) || is_permitted(file, &config.data) {
        return Ok(());
    }
    let replace = match config.members.len() {
        1 => "restore a backup",
        _ => "replace the node with `moso cluster replace-host`",
    };
    let reason = format!(
        "is empty, but node {} was installed earlier: mount its disk, or correct `data`. If the disk is lost, {replace}. To \
         start a new, empty cluster on purpose, run `moso cluster deploy` or `moso cluster install` with --overwrite",
        config.node
    );
    Err(Error::folder(&config.data, reason))
}

/// Whether `data` has an unused permit of the installation with the configuration `file`.
pub fn is_permitted(file: &Path, data: &Path) -> bool {
    let token = fs::read(file.with_file_name(TOKEN)).ok();
    token.is_some() && fs::read(data.join(PERMIT)).ok() == token
}

fn is_installed(file: &Path) -> bool {
    file.ends_with(INSTALLED_FILE) && (file.with_file_name(TOKEN).exists() || was_installed_without_token(file))
}

/// Recognises an installation by 0.3 to 0.5. Only root can look into its record, which may also be that of a worker or
/// the web UI beside a node that was set up by hand.
fn was_installed_without_token(file: &Path) -> bool {
    const HEADING: &str = "# The reference lists all keys, and `moso doctor` checks this file.";
    let has = |name: &str| file.with_file_name(name).exists();
    let is_generated = || moso_fs::text::read(file).is_ok_and(|text| text.contains(HEADING));
    has(".installed") && (!has("worker.env") && !has("web.env") || is_generated())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a node may start on an empty directory, with these files in and beside it.
    fn starts(files: &[(&str, &str)]) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let config = Config { cluster: "c".into(), node: 1, data: folder.path().join("data"), ..Config::default() };
        fs::create_dir(&config.data).unwrap();
        files.iter().for_each(|(name, text)| fs::write(folder.path().join(name), text).unwrap());
        check(&folder.path().join("node.toml"), &config).is_ok()
    }

    #[test]
    fn an_installed_node_needs_the_current_permit() {
        assert!(starts(&[]));
        assert!(!starts(&[(TOKEN, "2")]));
        assert!(!starts(&[(TOKEN, "2"), ("data/FIRST_START", "1")]));
        assert!(starts(&[(TOKEN, "2"), ("data/FIRST_START", "2")]));
    }

    #[test]
    fn an_installation_without_a_token_is_recognised() {
        let generated = ("node.toml", "# The reference lists all keys, and `moso doctor` checks this file.\n");
        let (record, worker) = ((".installed", ""), ("worker.env", ""));
        assert!(!starts(&[record]));
        assert!(!starts(&[record, worker, generated]));
        assert!(starts(&[record, worker, ("node.toml", "")]), "only the worker was installed");
        assert!(starts(&[generated]), "as in a container");
    }
}
