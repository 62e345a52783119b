//! Checks that the node can write its folders, and who else can read them and its secrets.

use super::problem::{Problems, about, given};
use crate::config::{Config, first_start};
use moso_store::private::NOT_OWNER;
use moso_store::{DataFolder, folders};
use nix::unistd::{AccessFlags, access};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

const OTHERS_READ: u32 = 0o004;
const OTHERS_ENTER: u32 = 0o001;
const GROUP_READS: u32 = 0o040;

pub(super) fn check(config: &Config, config_file: Option<&Path>, found: &mut Problems) {
    if let Some(data) = given(&config.data)
        && found.take(DataFolder::check_exists(data)).is_some()
        && found.take(check_writable("data", data)).is_some()
    {
        check_data(config, config_file, found);
    }
    if let Some(history) = given(&config.history) {
        found.take(check_writable("history", history));
        if history.to_string_lossy().contains("://") {
            let text = "must be a directory: use `moso history --copy` to copy the history to a bucket";
            found.take::<()>(Err(about("history", history, text)));
        }
        if given(&config.data).is_some_and(|data| history.starts_with(data)) {
            let text = "it is inside the data directory, which only the node's account can access: move it elsewhere";
            found.warning(about("history", history, text));
        }
    }
}

/// Whether this account can write into the folder, or create it.
fn check_writable(key: &str, path: &Path) -> Result<(), String> {
    let nearest = path.ancestors().find(|above| above.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
    let why = match access(nearest, AccessFlags::W_OK | AccessFlags::X_OK) {
        _ if !nearest.is_dir() => "is not a directory".to_owned(),
        Ok(()) => return Ok(()),
        Err(errno) => format!("cannot be written by this account: {}", errno.desc()),
    };
    Err(match nearest == path {
        true => about(key, path, format!("it {why}")),
        false => about(key, path, format!("it cannot be created, because {} {why}", nearest.display())),
    })
}

fn check_data(config: &Config, config_file: Option<&Path>, found: &mut Problems) {
    let data = &config.data;
    // A missing name or number is reported with the keys.
    if let Some(file) = config_file.filter(|_| !config.cluster.is_empty() && config.node != 0) {
        found.take(first_start::check(file, config));
    }
    found.take(DataFolder::examine_records(data).and_then(|()| moso_store::DamagedReplicas::load(data)));
    let parts = [folders::log_dir(data), folders::shards_dir(data), folders::sandboxes_dir(data)];
    for part in parts.iter().filter(|part| part.exists()) {
        found.take(check_writable("data", part));
    }
    let is_open = |path: &Path| fs::metadata(path).is_ok_and(|found| found.mode() & NOT_OWNER != 0);
    if is_open(data) && parts.iter().any(|part| is_open(part)) {
        let text = "other accounts can read the job data in it until the node is restarted: run `chmod 700` on it";
        found.warning(about("data", data, text));
    }
}

/// Checks the modes of files with secrets, and that the owner of the data folder, who runs the node, can read all files.
pub(super) fn check_secrets(config: &Config, config_file: Option<&Path>, found: &mut Problems) {
    let files = [
        ("--config", config_file.unwrap_or(Path::new("")), config.mail_server.contains('@')),
        ("tls_key", &config.tls_key, true),
        ("session_keys", &config.session_keys, true),
        ("rucio", &config.rucio, true),
        ("tls_ca", &config.tls_ca, false),
        ("tls_cert", &config.tls_cert, false),
        ("token_keys", &config.token_keys, false),
        ("token_issuers", &config.token_issuers, false),
    ];
    let owner = fs::metadata(&config.data).ok().filter(|data| data.uid() != 0);
    for (key, path, is_secret) in files {
        let Ok(file) = fs::metadata(path) else { continue };
        if is_secret && file.mode() & OTHERS_READ != 0 && is_reachable_by_all(path) {
            found.warning(about(
                key,
                path,
                "every account can read it, and it may hold a secret: run `chmod o-r` on it",
            ));
        }
        if let Some(owner) = owner.as_ref().filter(|owner| !may_read(owner, &file)) {
            let text = format!("user {}, who owns the data directory, may not be able to read it", owner.uid());
            found.warning(about(key, path, format!("{text}: check its owner, group and mode")));
        }
    }
}

fn is_reachable_by_all(path: &Path) -> bool {
    let is_open = |folder: &Path| fs::metadata(folder).is_ok_and(|found| found.mode() & OTHERS_ENTER != 0);
    path.canonicalize().is_ok_and(|path| path.ancestors().skip(1).all(is_open))
}

/// Whether the owner of a folder can read a file, for all that their modes tell. The account that checks is often root,
/// which can read everything.
fn may_read(owned: &Metadata, file: &Metadata) -> bool {
    let by_group = file.mode() & GROUP_READS != 0 && (file.gid() != 0 || owned.gid() == 0);
    file.uid() == owned.uid() || by_group || file.mode() & OTHERS_READ != 0
}
