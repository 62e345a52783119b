//! Accounts and systemd units. Packages bring both; after pip or an archive, they are made here.

use super::etc;
use crate::setup::files::{ETC, Files, Service};
use anyhow::{Context, Result, bail};
use moso_node::check::{Problem, Severity};
use nix::unistd::User;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];
const UNITS: &str = "/etc/systemd/system";

/// A program that cannot open its ports or its folder ends within this time.
const SETTLE: Duration = Duration::from_secs(2);

/// The service's account, created if it is missing.
pub fn account(service: Service) -> Result<User> {
    let (name, home) = service.account();
    if User::from_name(name)?.is_none() {
        let options = ["--system", "--user-group", "--no-create-home", "--shell", "/usr/sbin/nologin", "--home-dir"];
        run("useradd", &[&options[..], &[home, name]].concat())?;
    }
    let user =
        User::from_name(name)?.with_context(|| format!("the system account {name} does not exist: create it"))?;
    // As systemd does at the start; the check of the configuration comes before that.
    let is_empty =
        || Ok::<_, std::io::Error>(std::fs::read_dir(home)?.flatten().all(|one| one.file_name() == "lost+found"));
    if service == Service::Node {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(home)?;
        if is_empty()? {
            std::os::unix::fs::chown(home, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
            std::fs::set_permissions(home, std::fs::Permissions::from_mode(0o700))?;
        }
    }
    Ok(user)
}

/// The unit to write, with the path of this program, unless a package or the operator has provided one.
pub fn unit(files: &Files) -> Result<Option<(PathBuf, String)>> {
    let (name, standard) = files.service.unit();
    let path = Path::new(UNITS).join(name);
    let is_own = |text: String| text.split_once('\n').is_some_and(|(_, rest)| marked(rest) == text);
    let is_packaged = PACKAGED_UNITS.iter().any(|folder| Path::new(folder).join(name).exists());
    if std::fs::read_to_string(&path).map_or(is_packaged, |text| !is_own(text)) {
        return Ok(None);
    }
    let program = std::env::current_exe()?;
    let hidden = ["/home", "/root", "/tmp", "/var/tmp"].iter().any(|top| program.starts_with(top));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+".contains(c);
    let Some(program) = program.to_str().filter(|path| !hidden && path.chars().all(is_plain)) else {
        bail!("systemd cannot run {}: install a package, or copy the program to /usr/local/bin", program.display());
    };
    let text = files.texts.get(name).map_or(standard, String::as_str);
    let text = text.replace("=/usr/bin/moso ", &format!("={program} "));
    Ok(Some((path, marked(&text.replace("=/usr/bin/moso-node ", &format!("={program} node "))))))
}

/// The checksum tells whether the operator has edited the unit.
fn marked(unit: &str) -> String {
    format!(
        "# `moso cluster install` updates this file unless you edit it ({:08x}).\n{unit}",
        crc32c::crc32c(unit.as_bytes())
    )
}

/// Returns whether the unit has changed.
pub fn write_unit((path, text): (PathBuf, String)) -> Result<bool> {
    if std::fs::read_to_string(&path).is_ok_and(|before| before == text) {
        return Ok(false);
    }
    std::fs::create_dir_all(UNITS)?;
    etc::write(&path, &text, 0o644, None)?;
    // systemd's own test of whether it runs. It does not while an image is being prepared.
    if Path::new("/run/systemd/system").exists() {
        run("systemctl", &["daemon-reload"])?;
    }
    Ok(true)
}

pub fn start(unit: &str) -> Result<()> {
    let is_active = || run("systemctl", &["is-active", "--quiet", unit]).is_ok();
    let was_active = is_active();
    run("systemctl", &["enable", "--now", "--quiet", unit])?;
    if !was_active {
        std::thread::sleep(SETTLE);
    }
    if !is_active() {
        let log = Command::new("journalctl").args(["--no-pager", "--output=cat", "--lines=8", "--unit", unit]).output();
        let log = log.map(|log| String::from_utf8_lossy(&log.stdout).into_owned()).unwrap_or_default();
        bail!("{unit} exited right after starting; see `journalctl -u {unit}`\n{log}");
    }
    Ok(())
}

/// Returns what `--check-config` finds. It runs as the given account, which may be denied files that root can read.
pub fn check_as_node(config: &Path, account: Option<&User>) -> Result<Vec<Problem>> {
    // This path works even if the account cannot reach the program's folder.
    let mut command = Command::new("/proc/self/exe");
    command.args(["node", "--check-config", "--problems-as-json", "--config"]).arg(std::path::absolute(config)?);
    if let Some(account) = account {
        command.current_dir(if account.dir.is_dir() { &account.dir } else { Path::new("/") });
        command.uid(account.uid.as_raw()).gid(account.gid.as_raw());
    }
    let checked = command.output()?;
    if !checked.status.success() {
        bail!("{}", String::from_utf8_lossy(&checked.stderr).trim());
    }
    Ok(serde_json::from_slice(&checked.stdout)?)
}

pub fn check_node(account: &User) -> Result<()> {
    let problems = check_as_node(&Path::new(ETC).join(Service::Node.config()), Some(account))
        .context("cannot check the node's configuration")?;
    if problems.iter().any(|problem| problem.severity == Severity::Mistake) {
        bail!("{}", problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n"));
    }
    Ok(())
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    // Commands that ssh runs may lack the folders of administrators' programs.
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or("/usr/bin:/bin".into()));
    let output = Command::new(program).args(arguments).env("PATH", path).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    match output.status.success() {
        true => Ok(()),
        false => {
            bail!("`{program} {}` failed: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim())
        }
    }
}
