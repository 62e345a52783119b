//! Copies files by XRootD's own protocol, with its program `xrdcp`, for storages that have no WebDAV server.

use super::sums::Sums;
use crate::error::{Error, IoContext as _, Result, blocking};
use moso_rucio::credentials::variable;
use std::io::{Read as _, Seek as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

const PROGRAM: &str = "xrdcp";
const POLL: Duration = Duration::from_millis(20);
/// The credentials that the program reads.
const VARIABLES: [&str; 4] = ["BEARER_TOKEN", "BEARER_TOKEN_FILE", "X509_USER_PROXY", "X509_CERT_DIR"];
/// By default it waits for ten minutes before it says that a server is away.
const DEFAULTS: [(&str, &str); 2] = [("XRD_CONNECTIONWINDOW", "15"), ("XRD_CONNECTIONRETRY", "1")];
/// Its exit code for connections that fail or stall.
const NO_CONNECTION: i32 = 51;

/// Whether this machine can use the address.
pub fn reaches(address: &str) -> bool {
    let has_program = || {
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .any(|folder| folder.join(PROGRAM).is_file())
    };
    matches!(address.split(':').next(), Some("root" | "roots" | "xroot" | "xroots")) && has_program()
}

/// Copies a file to this machine. The caller checks it.
pub async fn fetch(address: &str, to: &Path) -> Result<()> {
    run(Command::new(PROGRAM).args(["--nopbar", "--force", address]).arg(to), address).await
}

/// Whether the server shows a file at this address.
pub async fn exists(address: &str) -> Result<bool> {
    let at = address.match_indices('/').nth(2).map_or(address.len(), |(at, _)| at);
    let path = format!("/{}", address[at..].trim_start_matches('/'));
    match run(Command::new("xrdfs").args([&address[..at], "stat", &path]), address).await {
        Err(error) if error.is_temporary() => Err(error),
        found => Ok(found.is_ok()),
    }
}

/// Uploads a file, and has the server confirm its checksum. Returns `false` if another file is there, unless that may
/// be replaced.
pub async fn put(from: &Path, file: &Sums, address: &str, replace: bool) -> Result<bool> {
    let mut command = Command::new(PROGRAM);
    command.args(["--nopbar", "--path", "--cksum", &format!("adler32:{:08x}", file.adler32.unwrap_or(1))]);
    match run(command.args(replace.then_some("--force")).arg(from).arg(address), address).await {
        Err(error) if !replace && error.to_string().contains("exists") => Ok(false),
        put => put.map(|()| true),
    }
}

async fn run(command: &mut Command, address: &str) -> Result<()> {
    command.envs(VARIABLES.into_iter().filter_map(|name| Some((name, variable(name)?))));
    command.envs(DEFAULTS.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    let mut command = std::mem::replace(command, Command::new(PROGRAM));
    let wanted = Arc::new(());
    let is_wanted = Arc::downgrade(&wanted);
    // The thread stays its parent to the end. Otherwise a worker would take it for a process that a job has left.
    let copy = move || {
        let mut errors = tempfile::tempfile()?;
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors.try_clone()?).spawn()?;
        while child.try_wait()?.is_none() && is_wanted.strong_count() > 0 {
            std::thread::sleep(POLL);
        }
        let _ = child.kill();
        let (status, mut said) = (child.wait()?, Vec::new());
        errors.rewind().and_then(|()| errors.read_to_end(&mut said)).map(|_| (status, said))
    };
    let (status, said) = blocking(move || { copy }().context(|| format!("cannot run {PROGRAM}"))).await?;
    let said = String::from_utf8_lossy(&said);
    let last = said.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
    let text = format!("{}: {last}", address.split('?').next().unwrap_or_default());
    let is_distrusted = last.contains("TLS error") && last.contains("error_ssl") || last.contains("certificate");
    match status.code() {
        Some(0) => Ok(()),
        _ if last.contains("CheckSum") => Err(Error::Corrupt(text)),
        code => Err(Error::Storage {
            text,
            is_temporary: code == Some(NO_CONNECTION) && !is_distrusted || last.contains("Operation expired"),
        }),
    }
}
