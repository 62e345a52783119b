//! Where the jobs of a task write.

use super::Input;
use super::place::{base, name_of};
use super::rucio::{self, RUCIO};
use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::ops::Range;

/// A folder, and the name of each job's output in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// As [`name_of`] returns it.
    pub folder: String,
    /// May contain `{name}`, `{stem}` and `{index}`.
    pub name: String,
}

/// The name of a job's first file, with and without its last extension.
pub fn names(inputs: &[Input]) -> (&str, &str) {
    let name = inputs.first().map_or("", |input| base(&input.path));
    (name, name.rsplit_once('.').map_or(name, |(stem, _)| stem))
}

/// Replaces the words in braces for which there is a value.
pub fn expand(text: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('{') {
        out += &rest[..at];
        rest = &rest[at..];
        let word = rest.find('}').map(|end| (&rest[1..end], end + 1));
        match word.and_then(|(word, end)| Some((value(word)?, end))) {
            Some((value, end)) => {
                out += &value;
                rest = &rest[end..];
            }
            None => {
                out.push('{');
                rest = &rest[1..];
            }
        }
    }
    out + rest
}

impl Target {
    /// Reads `file:/data/out7`, or `file:/data/out7/{stem}.hist`. Without a name, outputs are named after the job's first input,
    /// or by the job's number if it has none.
    pub fn parse(place: &str, has_inputs: bool) -> Result<Target> {
        let path = name_of(place)?;
        match path.rsplit_once('/') {
            Some((folder, name)) if name.contains('{') => {
                if folder.contains('{') {
                    bail!("{place}: only the name of the file can differ between jobs, not its folder");
                }
                Ok(Target { folder: folder.to_owned(), name: name.to_owned() })
            }
            // Rucio never gives a name twice, and the input has its own.
            _ if path.starts_with(RUCIO) => {
                let name = format!("{}.{{index}}", rucio::split(&path)?.1);
                Ok(Target { folder: path, name })
            }
            _ => {
                let name = if has_inputs { "{name}" } else { "{index}" }.to_owned();
                Ok(Target { folder: path.trim_end_matches('/').to_owned(), name })
            }
        }
    }

    /// The file that an output with this name becomes.
    pub fn file(&self, name: &str) -> String {
        match self.folder.strip_prefix(RUCIO).and_then(|set| set.split_once(':')) {
            Some((scope, _)) => format!("{RUCIO}{scope}:{name}"),
            None => self.place(name),
        }
    }

    /// The place of an output with this name.
    pub fn place(&self, name: &str) -> String {
        format!("{}/{name}", self.folder)
    }

    /// The name of a job's output.
    pub fn name(&self, index: u32, inputs: &[Input]) -> String {
        let (name, stem) = names(inputs);
        expand(&self.name, |word| match word {
            "name" if !name.is_empty() => Some(name.to_owned()),
            "stem" if !name.is_empty() => Some(stem.to_owned()),
            "index" => Some(index.to_string()),
            _ => None,
        })
    }

    /// Refuses names that two jobs would use, or that belong to an input.
    pub fn check(&self, inputs: &[Input], jobs: &[Range<usize>]) -> Result<()> {
        let (mut taken, read) = (HashMap::new(), inputs.iter().map(|input| &*input.path).collect::<HashSet<_>>());
        for (index, job) in (0..).zip(jobs) {
            let name = self.name(index, &inputs[job.clone()]);
            let path = self.place(&name);
            if read.contains(&*path) {
                bail!("job {index} would write over the input {path}: choose another folder for outputs");
            }
            if let Some(other) = taken.insert(name, index) {
                bail!("jobs {other} and {index} would both write {path}: name the outputs, such as {{stem}}.{{index}}");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(paths: &[&str]) -> Vec<Input> {
        paths.iter().map(|path| Input { path: (*path).into(), bytes: 1 }).collect()
    }

    #[test]
    fn outputs_are_named_after_inputs() {
        let inputs = inputs(&["/in/a.tar.gz", "/in/b"]);
        for (place, path) in [
            ("file:/out", "/out/a.tar.gz"),
            ("/out/{stem}.{index}.hist", "/out/a.tar.7.hist"),
            ("/out/{other}", "/out/{other}"),
            ("s3://b/out/", "s3://b/out/a.tar.gz"),
            ("rucio:me:out", "rucio:me:out/out.7"),
            ("rucio:me:out/{stem}.x{index}", "rucio:me:out/a.tar.x7"),
        ] {
            let target = Target::parse(place, true).unwrap();
            assert_eq!(target.place(&target.name(7, &inputs)), path, "{place}");
        }
        assert_eq!(Target::parse("/out", false).unwrap().name(7, &[]), "7");
        assert!(Target::parse("/{stem}/{name}", true).is_err() && Target::parse("ftp://y", true).is_err());
    }

    #[test]
    fn no_file_is_written_twice_or_over_an_input() {
        let inputs = inputs(&["/a/x", "/b/x", "/b/y"]);
        let check = |place| Target::parse(place, true).unwrap().check(&inputs, &[0..1, 1..2, 2..3]);
        assert!(check("/out").unwrap_err().to_string().contains("jobs 0 and 1"));
        assert!(check("/b/{name}").unwrap_err().to_string().contains("over the input /b/x"));
        assert!(check("/out/{name}.{index}").is_ok());
    }

    #[test]
    fn a_value_is_not_expanded_again() {
        let value = |word: &str| (word == "a").then(|| "{a}".to_owned());
        assert_eq!(expand("x{a}{b}{{a}{", value), "x{a}{b}{{a}{");
    }
}
