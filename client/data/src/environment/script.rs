//! The script that a command runs: its copy, or a digest by which a worker notices that it has changed.

use super::packed;
use crate::error::{Error, IoContext as _, Result};
use crate::stamp;
use moso_client::{Command, Script};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Programs whose first operand is a script, without their version numbers.
const INTERPRETERS: [&str; 14] =
    ["sh", "bash", "dash", "zsh", "ksh", "csh", "tcsh", "python", "pypy", "perl", "ruby", "Rscript", "julia", "node"];
/// Larger files are not taken for scripts, because every job reads its script once more.
const BYTES_MAX: u64 = 1 << 20;
/// Maximum size of a compressed copy. It must leave room in a body of 64 KiB.
const COPY_BYTES_MAX: usize = 48 << 10;

/// The position of the word that may name a script.
pub(crate) fn position(argv: &[String]) -> Option<usize> {
    let name = argv.first()?.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    if !INTERPRETERS.contains(&name) {
        return argv[0].contains('/').then_some(0);
    }
    let mut words = argv.iter().enumerate().skip(1);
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

fn read(command: &Command, position: usize) -> Option<Vec<u8>> {
    let path = Path::new(command.cwd.as_deref().unwrap_or(".")).join(command.argv.get(position)?);
    path.metadata().ok().filter(|found| found.is_file() && found.len() <= BYTES_MAX)?;
    let mut content = Vec::new();
    File::open(path).ok()?.take(BYTES_MAX).read_to_end(&mut content).ok()?;
    (!content.starts_with(b"\x7fELF")).then_some(content)
}

fn digest(content: &[u8]) -> u64 {
    stamp::digest(&[content.escape_ascii().to_string()])
}

/// Describes the script of a command, and warns if it has directives for a batch system.
pub(crate) fn record(command: &Command, copies: bool) -> Result<Option<Script>> {
    let Some((at, content)) = position(&command.argv).and_then(|at| Some((at, read(command, at)?))) else {
        let text = "cannot find a script to copy: the command must be like `./job.sh` or `python job.py`, and name a \
                    readable script of at most 1 MiB";
        return if copies { Err(Error::Invalid(text.into())) } else { Ok(None) };
    };
    let name = &command.argv[at];
    if content.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"#SBATCH")) {
        tracing::warn!(
            "moso ignores the #SBATCH lines of {name:?}: pass options such as --array, --cores, --mem and --time to \
             `moso submit`, and read $MOSO_ARRAY_INDEX instead of $SLURM_ARRAY_TASK_ID"
        );
    }
    let mut script = Script::default();
    (script.position, script.digest, script.copy) = (at, digest(&content), copies.then(|| packed::pack(&content)));
    match script.copy.as_ref().map_or(0, String::len) {
        ..=COPY_BYTES_MAX => Ok(Some(script)),
        bytes => Err(Error::Invalid(format!(
            "the copy of {name:?} takes {bytes} bytes, but the limit is {COPY_BYTES_MAX}: use --send"
        ))),
    }
}

/// A note for the job's owner, if the command is about to run another version of its script.
pub fn change_note(command: &Command, script: &Script) -> Option<String> {
    (digest(&read(command, script.position)?) != script.digest).then(|| {
        let name = &command.argv[script.position];
        format!("{name:?} has changed since the submission, and the new version ran: --copy-script prevents this")
    })
}

/// Writes the copy of a script to an empty directory, and makes the command run that.
///
/// # Errors
/// If the copy is damaged, or cannot be written.
pub fn use_copy(command: &mut Command, script: &Script, directory: &Path) -> Result<()> {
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
    if script.position == 0 {
        command.argv.splice(..0, interpreter(&content));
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
        ] {
            assert_eq!(position(&Command::new(line.split(' ')).argv), expected, "{line}");
        }
    }

    #[test]
    fn a_copy_keeps_the_content_and_a_change_is_noticed() {
        let [home, scratch] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut command = Command { cwd: home.path().to_str().map(Into::into), ..Command::new(["./job.sh", "a"]) };
        assert!(record(&command, true).is_err() && record(&command, false).unwrap().is_none());
        fs::write(home.path().join("job.sh"), "#! /usr/bin/env bash\necho 1").unwrap();
        let script = record(&command, true).unwrap().unwrap();
        assert_eq!(change_note(&command, &script), None);
        fs::write(home.path().join("job.sh"), "echo 2").unwrap();
        assert!(change_note(&command, &script).is_some());
        use_copy(&mut command, &script, scratch.path()).unwrap();
        assert_eq!(command.argv[..2], ["/usr/bin/env", "bash"]);
        assert!(fs::read_to_string(&command.argv[2]).unwrap().ends_with("echo 1"));
    }
}
