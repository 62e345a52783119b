//! The script that a command runs: its digest, and the copy that jobs run once the file has changed.

use super::packed;
use crate::error::{Error, IoContext as _, Result};
use crate::stamp;
use moso_client::{Command, Script};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// Programs whose first operand is a script, without their version numbers. Shells read it while it runs.
const SHELLS: [&str; 7] = ["sh", "bash", "dash", "zsh", "ksh", "csh", "tcsh"];
const INTERPRETERS: [&str; 7] = ["python", "pypy", "perl", "ruby", "Rscript", "julia", "node"];
/// Programs that run the rest of their command line on this machine.
const LAUNCHERS: [&str; 9] = ["env", "timeout", "time", "nice", "ionice", "nohup", "stdbuf", "taskset", "numactl"];
/// Larger files are not taken for scripts, because every job reads its script once more.
const BYTES_MAX: u64 = 1 << 20;
/// Maximum size of a compressed copy. It must leave room in a body of 64 KiB.
const COPY_BYTES_MAX: usize = 48 << 10;

/// The name of a program, without its directory and version.
fn program(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word).trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')
}

/// The position of the program that any launchers start. `None`: it is missing, or runs in another directory.
fn start(argv: &[String]) -> Option<usize> {
    let (mut words, mut launcher) = (argv.iter().enumerate(), "");
    loop {
        let (at, word) = words.next()?;
        let name = word.trim_start_matches("/usr").trim_start_matches("/bin/");
        match (launcher, word.as_str()) {
            _ if LAUNCHERS.contains(&name) => launcher = name,
            ("", _) => return Some(at),
            ("env", word) if word.starts_with("-C") || word.starts_with("--chdir") => return None,
            ("env", "-u") | ("time", "-o" | "--output" | "-f") | ("timeout", "-s" | "--signal") => drop(words.next()),
            (_, word) if word.starts_with(|c: char| c == '-' || c.is_ascii_digit()) || word.contains('=') => {}
            _ => return Some(at),
        }
    }
}

/// The position of the word that may name a script.
pub(crate) fn position(argv: &[String]) -> Option<usize> {
    let start = start(argv)?;
    let name = program(&argv[start]);
    if !SHELLS.contains(&name) && !INTERPRETERS.contains(&name) {
        return argv[start].contains('/').then_some(start);
    }
    let mut words = argv.iter().enumerate().skip(start + 1);
    loop {
        match words.next()? {
            (at, word) if !word.starts_with('-') => return Some(at),
            (_, word) if word.starts_with("--") => {}
            // The code or a module follows.
            (_, word) if word.ends_with(['c', 'm']) || word.starts_with("-m") => return None,
            (_, word) if word.ends_with(['o', 'W', 'X']) || name == "bash" && word.ends_with('O') => drop(words.next()),
            _ => {}
        }
    }
}

/// The file that the word at this position names.
pub fn path(command: &Command, position: usize) -> Option<PathBuf> {
    Some(Path::new(command.cwd.as_deref().unwrap_or(".")).join(command.argv.get(position)?))
}

/// A script as it is on this machine now.
pub struct Found {
    position: usize,
    /// The position of its interpreter, or its own if the command names none.
    start: usize,
    content: Vec<u8>,
    metadata: fs::Metadata,
}

impl Found {
    /// `None`: the word at this position names no readable script.
    pub fn at(command: &Command, position: usize) -> Option<Found> {
        let path = path(command, position)?;
        let metadata = path.metadata().ok().filter(|found| found.is_file() && found.len() <= BYTES_MAX)?;
        let mut content = Vec::new();
        File::open(path).ok()?.take(BYTES_MAX).read_to_end(&mut content).ok()?;
        let start = start(&command.argv).unwrap_or(0).min(position);
        (content.starts_with(b"#!") || !content.contains(&0)).then_some(Found { position, start, content, metadata })
    }

    pub(crate) fn of(command: &Command) -> Option<Found> {
        Found::at(command, position(&command.argv)?)
    }

    /// The value of [`Script::digest`].
    pub fn digest(&self) -> u64 {
        stamp::digest(&[self.content.escape_ascii().to_string()])
    }

    /// Whether the command can start this file. A copy needs neither a `#!` line nor the permission.
    pub fn can_start(&self) -> bool {
        self.position > self.start || self.content.starts_with(b"#!") && self.metadata.mode() & 0o111 != 0
    }

    /// Whether a command that has opened this file earlier goes on reading the `later` one.
    pub fn is_still_read_as(&self, later: &Found, command: &Command) -> bool {
        self.metadata.ino() == later.metadata.ino() && self.is_run_by(command, &SHELLS)
    }

    fn is_run_by(&self, command: &Command, programs: &[&str]) -> bool {
        let line: &[String] = if self.position == self.start {
            &interpreter(&self.content)
        } else {
            &command.argv[self.start..=self.start]
        };
        line.iter().flat_map(|words| words.split(' ')).any(|word| programs.contains(&program(word)))
    }

    pub(crate) fn is_own(&self) -> bool {
        self.metadata.uid() == moso_client::UnixAccount::current().uid
    }

    /// What a body keeps of it.
    pub(crate) fn record(&self, command: &Command) -> Script {
        let fits = |copy: &String| copy.len() + command.encode().len() <= COPY_BYTES_MAX;
        let mut script = Script::default();
        (script.position, script.digest) = (self.position, self.digest());
        script.copy = Some(packed::pack(&self.content)).filter(fits);
        script
    }

    /// Whether the script asks Slurm for an array. That is refused unless its task `has_array`.
    pub(crate) fn check_directives(&self, command: &Command, has_array: bool) -> Result<bool> {
        let (name, text) = (&command.argv[self.position], String::from_utf8_lossy(&self.content));
        // sbatch reads no further than the first command.
        let head = text.lines().map(str::trim).take_while(|line| line.is_empty() || line.starts_with('#'));
        let lines = head.filter_map(|line| line.strip_prefix("#SBATCH")?.split('#').next());
        let words: Vec<&str> = lines.flat_map(str::split_whitespace).collect();
        let is_array = words.iter().any(|word| word.starts_with("--array") || word.starts_with("-a"));
        if is_array && !has_array {
            return Err(Error::Invalid(format!(
                "{name:?} asks for an array in an #SBATCH line, but would run only once: pass the same range to `moso \
                 submit --array`"
            )));
        } else if !words.is_empty() {
            tracing::warn!(
                "moso ignores the #SBATCH lines of {name:?}: pass options such as --cores, --mem and --time to `moso submit`"
            );
        }
        Ok(is_array)
    }
}

/// The digest of the script that a command would run on this machine.
pub(crate) fn digest_of(command: &Command) -> Option<u64> {
    Found::of(command).map(|found| found.digest())
}

/// Writes the copy of a script to an empty directory, and makes the command run that.
///
/// # Errors
/// If the copy is damaged, or cannot be written.
pub fn use_copy(command: &mut Command, script: &Script, directory: &Path) -> Result<()> {
    let original = self::path(command, script.position);
    let start = start(&command.argv).unwrap_or(0).min(script.position);
    let Some((word, copy)) = command.argv.get_mut(script.position).zip(script.copy.as_ref()) else { return Ok(()) };
    let path = directory.join(Path::new(word).file_name().unwrap_or("script".as_ref()));
    let content = packed::unpack(copy)?;
    let private = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o700));
    private(directory)
        .and_then(|()| fs::write(&path, &content))
        .and_then(|()| private(&path))
        .context(|| "cannot write the copy of the script")?;
    *word = path.to_string_lossy().into_owned();
    // The copy may be on a noexec file system, or still be open in another job that is just being started.
    if script.position == start {
        command.argv.splice(start..start, interpreter(&content));
    }
    // Python imports from the directory of its script.
    if command.argv.iter().skip(start).take(2).any(|word| program(word).starts_with("py"))
        && let Some(directory) = original.and_then(|path| Some(path.canonicalize().ok()?.parent()?.to_owned()))
    {
        let others = command.env.remove("PYTHONPATH").filter(|others| !others.is_empty());
        let all = std::iter::once(directory.to_string_lossy().into_owned()).chain(others);
        command.env.insert("PYTHONPATH".into(), Vec::from_iter(all).join(":"));
    }
    Ok(())
}

/// The program and the argument in a script's `#!` line. Like a shell, this takes `sh` if there is none.
fn interpreter(content: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(content);
    let line = text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or("/bin/sh");
    line.trim().splitn(2, [' ', '\t']).map(|word| word.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_is_the_program_or_the_first_operand_of_an_interpreter() {
        for (line, expected) in [
            ("./job.sh a", Some(0)),
            ("/usr/bin/python3.12 -u -W ignore fit.py a", Some(4)),
            ("bash -euo pipefail job.sh", Some(3)),
            ("python -m fit data", None),
            ("sh -ec ./job.sh", None),
            ("cat job.sh", None),
            ("bash -O extglob job.sh", Some(3)),
            ("timeout -s KILL 1h bash job.sh", Some(5)),
            ("/usr/bin/time -o logs/time env DATA=/data nice -n 5 ./job.sh", Some(8)),
            ("nice cat ./data", None),
            ("env -C other ./job.sh", None),
            ("./time ./data", Some(0)),
        ] {
            assert_eq!(position(&Command::new(line.split(' ')).argv), expected, "{line}");
        }
    }

    #[test]
    fn a_copy_keeps_the_content_and_a_change_is_noticed() {
        let [home, scratch] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut command =
            Command { cwd: home.path().to_str().map(Into::into), ..Command::new(["nice", "./job.sh", "a"]) };
        assert!(Found::of(&command).is_none());
        fs::write(home.path().join("job.sh"), "#! /usr/bin/env bash\necho 1").unwrap();
        let found = Found::of(&command).unwrap();
        let script = found.record(&command);
        fs::write(home.path().join("job.sh"), "echo 2").unwrap();
        let later = Found::of(&command).unwrap();
        assert!(later.digest() != script.digest && found.is_still_read_as(&later, &command));
        use_copy(&mut command, &script, scratch.path()).unwrap();
        assert_eq!(command.argv[..3], ["nice", "/usr/bin/env", "bash"]);
        assert!(fs::read_to_string(&command.argv[3]).unwrap().ends_with("echo 1"));
    }

    #[test]
    fn an_array_of_slurm_needs_an_array_of_jobs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let command = Command::new(["sh", file.path().to_str().unwrap()]);
        for (text, is_array) in [
            ("#!/bin/sh\n\n#SBATCH --mem=1G --array=1-5\n", true),
            ("#SBATCH -a 1-5\n", true),
            ("#SBATCH --account=a # no --array\n##SBATCH --array=1-5\n", false),
            ("sbatch <<END\n#SBATCH --array=1-5\nEND\n", false),
        ] {
            fs::write(&file, text).unwrap();
            let check = |has_array| Found::of(&command).unwrap().check_directives(&command, has_array).ok();
            assert_eq!((check(true), check(false)), (Some(is_array), (!is_array).then_some(false)), "{text}");
        }
    }
}
