//! What tells two submissions apart whose command lines are the same.

use super::FileTask;
use crate::error::{IoContext as _, Result, blocking};
use crate::split::Jobs;
use crate::target::{Target, Targets};
use crate::{environment, overwrite, stamp};
use aws_lc_rs::digest::{Context, SHA256};
use moso_client::StagedCommand;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

/// Maximum number of words of a task's commands that are looked up as files.
const PATHS_MAX: usize = 100;
const SCRIPT_ENDINGS: [&str; 8] = ["sh", "py", "C", "R", "jl", "pl", "rb", "js"];

impl FileTask {
    /// See [`StagedCommand::variant`].
    pub(super) async fn variant(&self, body: &StagedCommand, jobs: &Jobs, targets: &Targets) -> Result<u64> {
        let steps = (&self.build, self.merge.as_ref().map(|merge| &merge.command));
        let script = body.script.as_ref().map(|script| script.digest);
        // One more file gives all that follow other numbers.
        let is_numbered = self.seed.is_some()
            || targets.of_work().any(|target| target.name.contains("{index}"))
            || targets.merged.as_ref().is_some_and(|merged| merged.jobs_per_job > 0);
        let files: Vec<&str> = jobs.inputs.iter().filter(|_| is_numbered).map(|input| &*input.path).collect();
        let settings = (steps, script, environment::settings(body)?, stamp::digest(&files), self.rule.events_per_file);
        let settings = serde_json::json!(settings).to_string();
        let merged = targets.merged.iter().map(|merged| &merged.target);
        let written: Vec<Target> = targets.of_work().chain(merged).cloned().chain(targets.of_streams()).collect();
        let commands = self.build.iter().chain(self.merge.iter().map(|merge| &merge.command));
        let words = commands.chain([&body.command]).flat_map(|command| &command.argv);
        let directory = body.command.cwd.as_deref().filter(|_| self.sent.is_empty());
        let (named, sent) = (paths_in(words, directory), self.sent.clone());
        blocking(move || {
            let written = written.iter().filter_map(|target| target.local_folder()?.canonicalize().ok()).collect();
            let uploads = contents(&sent, &written).context(|| "cannot read the files to send")?;
            let scripts = named.iter().filter(|path| is_script(path)).filter_map(|path| checksum(path).ok());
            let scripts = Vec::from_iter(scripts.map(|sum| sum.as_ref().to_vec()));
            Ok(stamp::digest(&[settings, format!("{uploads} {scripts:?}")]))
        })
        .await
    }
}

/// What may be paths in commands, also in those for a shell. Relative ones count only if the jobs run in a `directory`.
fn paths_in<'a>(words: impl Iterator<Item = &'a String>, directory: Option<&str>) -> BTreeSet<PathBuf> {
    let parts = words.flat_map(|word| word.split(|c: char| c.is_whitespace() || ";&|()<>'\"".contains(c)));
    let paths = parts.filter(|part| part.contains(['.', '/'])).take(PATHS_MAX);
    paths.map(|path| Path::new(directory.unwrap_or("")).join(path)).filter(|path| path.is_absolute()).collect()
}

/// Other files that a command names may be its logs or results, which each run changes.
fn is_script(path: &Path) -> bool {
    let mut start = [0; 2];
    let has_ending = path.extension().is_some_and(|ending| SCRIPT_ENDINGS.iter().any(|known| ending == *known));
    path.is_file()
        && (has_ending || File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"#!")
}

/// Stands for the names and contents of the files that are sent. `--send .` also sends what earlier runs have left, so
/// outputs in the directories that are `written` do not count, and neither does what tools keep for themselves.
fn contents(sent: &[PathBuf], written: &BTreeSet<PathBuf>) -> io::Result<u64> {
    let (mut next, mut files) = (sent.to_vec(), BTreeSet::new());
    while let Some(path) = next.pop() {
        if path.is_file() {
            files.insert(format!("{path:?} {:x?}", checksum(&path)?.as_ref()));
        } else if path.is_dir() {
            let has_outputs = written.contains(&path.canonicalize()?);
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                let is_ignored = name.starts_with('.') && path.file_name().is_none()
                    || name.starts_with(".moso")
                    || matches!(&*name, ".git" | "__pycache__")
                    || has_outputs && overwrite::is_output(&entry.path());
                next.extend((!is_ignored).then(|| entry.path()));
            }
        }
    }
    Ok(stamp::digest(&Vec::from_iter(files)))
}

fn checksum(path: &Path) -> io::Result<aws_lc_rs::digest::Digest> {
    let (mut file, mut sum) = (BufReader::with_capacity(1 << 16, File::open(path)?), Context::new(&SHA256));
    while let part @ [_, ..] = file.fill_buf()? {
        sum.update(part);
        let length = part.len();
        file.consume(length);
    }
    Ok(sum.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overwrite::Writer;

    #[test]
    fn scripts_are_found_in_a_shell_command() {
        let tree = tempfile::tempdir().unwrap();
        for (name, text) in [("fit.py", ""), ("setup", "#!/bin/sh"), ("log.txt", "ran")] {
            fs::write(tree.path().join(name), text).unwrap();
        }
        let words = ["./setup&&python 'fit.py' >log.txt".to_owned()];
        let scripts = |directory| paths_in(words.iter(), directory).iter().filter(|path| is_script(path)).count();
        assert_eq!([tree.path().to_str(), None].map(scripts), [2, 0]);
    }

    #[test]
    fn uploads_differ_by_their_contents_and_not_by_what_a_run_has_left() {
        let tree = tempfile::tempdir().unwrap();
        let at = |name: &str| tree.path().canonicalize().unwrap().join(name);
        let digest = |script: &str| {
            fs::write(at("fit.sh"), script).unwrap();
            contents(&[at("")], &[at("out")].into()).unwrap()
        };
        let first = digest("mass=100");
        fs::create_dir(at("out")).unwrap();
        fs::write(at("result"), "42").unwrap();
        overwrite::publish(&at("result"), &at("out/0"), Writer::ANYBODY, &[]).unwrap();
        assert_eq!([digest("mass=100") == first, digest("mass=200") == first], [true, false]);
    }
}
