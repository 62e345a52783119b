//! Keeps commands with many names within what Linux can start.

use super::shell;
use crate::error::{IoContext as _, Result, refuse};
use std::path::Path;

/// Linux takes no argument of this many bytes.
const ARGUMENT_BYTES_MAX: usize = 128 << 10;
/// Maximum size of a command, bytes. Linux takes 2 MiB with the environment, where a script may repeat each name.
const COMMAND_BYTES_MAX: usize = 1_000_000;
/// What each argument costs beside its text.
const POINTER_BYTES: usize = 8;

/// Refuses a filled command that is too long to be started. A shell would go on without it, and might succeed: the
/// output of `cat {inputs} | sort` would be empty.
pub(crate) fn check_length(argv: &[String]) -> Result<()> {
    let bytes: usize = argv.iter().map(|text| text.len() + POINTER_BYTES * text.split(' ').count()).sum();
    // A long script is moved to a file.
    let scripts = shell::scripts(argv);
    let longest = (0..argv.len()).filter(|at| !scripts.contains(at)).map(|at| argv[at].len()).max().unwrap_or(0);
    for (what, bytes, most) in
        [("the command", bytes, COMMAND_BYTES_MAX), ("an argument", longest, ARGUMENT_BYTES_MAX - 1)]
    {
        if bytes > most {
            refuse!(
                "after expanding {{inputs}}, {what} is at least {bytes} bytes long, but the maximum is {most}: \
                 read the names from the file $MOSO_INPUTS, as in `xargs -d '\\n' cat < \"$MOSO_INPUTS\"`, or give \
                 each job fewer files"
            );
        }
    }
    Ok(())
}

/// Moves each script that is too long for an argument to a file in this folder, from which its shell then reads it.
///
/// # Errors
/// [`Error::Refused`](crate::Error::Refused) if the script has more names than it could pass to a program, or an error
/// if the file cannot be written.
pub fn move_long_scripts(argv: &mut [String], folder: &Path) -> Result<()> {
    for at in shell::scripts(argv) {
        if argv.get(at).is_none_or(|script| script.len() < ARGUMENT_BYTES_MAX) {
            continue;
        }
        check_length(&argv[..=at])?;
        let script = &mut argv[at];
        let file = folder.join(format!("script.{at}"));
        std::fs::write(&file, &*script).context(|| format!("cannot write {}", file.display()))?;
        *script = format!(". '{}'", file.to_string_lossy().replace('\'', r"'\''"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::Input;
    use crate::placeholders::fill;

    fn filled(script: &str, files: usize) -> Vec<String> {
        let inputs: Vec<Input> = (0..files).map(|n| Input::new(format!("/data/out/run 7/{n:07}.root"), 1)).collect();
        fill(&["sh", "-c", script].map(String::from), &inputs, None, 0).unwrap()
    }

    #[test]
    fn a_script_runs_with_as_many_names_as_are_accepted() {
        let (folder, mut argv) = (tempfile::tempdir().unwrap(), filled("env printf '%s\\n' {inputs} | wc -l", 8_000));
        move_long_scripts(&mut argv, folder.path()).unwrap();
        let printed = std::process::Command::new(&argv[0]).args(&argv[1..]).output().unwrap().stdout;
        assert_eq!(String::from_utf8(printed).unwrap().trim(), "8000");
    }

    #[test]
    fn more_names_must_be_read_from_the_list() {
        assert!(check_length(&filled("cat {inputs}", 100_000)).unwrap_err().to_string().contains("$MOSO_INPUTS"));
        assert!(check_length(&filled("xargs cat < $MOSO_INPUTS", 100_000)).is_ok());
    }
}
