//! Checks, before a task is submitted, the files to which its jobs would print.

use super::Writer;
use super::stream_file::check_streams;
use crate::error::{Result, refuse};
use crate::split::Jobs;
use crate::streams::{DISCARDED, Names};
use crate::target::{Target, Targets};
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::path::{Path, PathBuf};

/// Refuses a file that two jobs would write, and one that the jobs from `first` on may not replace.
pub(crate) fn check_stream_names(targets: &Targets, jobs: &Jobs, first: u32, writer: Writer) -> Result<()> {
    // Hashes, because the paths of ten million jobs would take gigabytes.
    let (mut taken, mut new) = (HashMap::new(), Vec::new());
    let may_be_taken = targets.of_streams().iter().filter_map(Target::local_folder).any(Path::exists);
    let local: Vec<&Target> = targets.of_work().filter(|target| target.local_folder().is_some()).collect();
    for index in jobs.writers(0) {
        let parameters = jobs.parameters.row(index);
        let ids = unused_ids(index);
        let [stdout, stderr] =
            targets.streams.paths(Names { index, inputs: jobs.files(index), parameters: &parameters, ids })?;
        let stderr = stderr.filter(|path| Some(path) != stdout.as_ref());
        let streams: Vec<PathBuf> =
            stdout.into_iter().chain(stderr).filter(|path| path != Path::new(DISCARDED)).collect();
        let outputs = local.iter().map(|target| target.file_with(index, jobs.files(index), &parameters));
        for path in outputs.map(|output| output.to_string()).map(PathBuf::from).chain(streams.iter().cloned()) {
            match taken.insert(taken.hasher().hash_one(&path), index) {
                Some(other) if other == index => {
                    refuse!(
                        "{} would be both an output file and a job's stdout or stderr: rename one of them",
                        path.display()
                    )
                }
                Some(_) => refuse!(
                    "two jobs would both write {}: put {{index}} in the file name",
                    path.to_string_lossy().replace(&u64::MAX.to_string(), "{task}")
                ),
                None => {}
            }
        }
        new.extend(streams.into_iter().filter(|_| may_be_taken && index >= first));
    }
    // A task that is extended must not read what its own jobs have printed.
    if let Some(input) =
        jobs.inputs.iter().find(|input| taken.contains_key(&taken.hasher().hash_one(Path::new(&input.path))))
    {
        refuse!("a job would overwrite the input {}: choose another directory for stdout and stderr", input.path);
    }
    check_streams(&new, &[&jobs.inputs[..], &jobs.sources].concat(), writer)
}

/// IDs that no task or job has, so that file names which contain them are free.
fn unused_ids(index: u32) -> (u64, u64, u32) {
    (u64::MAX, u64::MAX - u64::from(index), 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Parameters;
    use crate::streams::Streams;

    fn checked(stdout: &str, stderr: &str) -> std::result::Result<[Option<PathBuf>; 2], String> {
        let parameters = Parameters::from_csv("task,odd\nfit,..\nscan,a/b\n").unwrap();
        let (row, jobs) = (parameters.row(0), Jobs { count: 2, parameters, ..Jobs::default() });
        let names = Names { parameters: &row, ids: (7, 8, 1), ..Names::default() };
        let paths = Streams::parse(Some(stdout), Some(stderr), names).and_then(|streams| {
            let targets = Targets { streams, output: Target::parse("/none/out", false).ok(), ..Targets::default() };
            check_stream_names(&targets, &jobs, 0, Writer::ANYBODY).and_then(|()| targets.streams.paths(names))
        });
        paths.map_err(|error| error.to_string())
    }

    #[test]
    fn each_job_has_files_of_its_own() {
        let paths = |out: &str, err: &str| Ok([Some(out.into()), Some(err.into())]);
        assert_eq!(checked("/none/{task}/{job}.{attempt}", "file:/none/"), paths("/none/fit/8.1", "/none/0.err"));
        assert_eq!(checked("/none/{index}", "/none/x/../{index}"), paths("/none/0", "/none/0"));
        assert_eq!(checked("/dev/null", "/none/{job}"), paths("/dev/null", "/none/8"));
        for (stdout, why) in [
            ("/none/all.{attempt}", "two jobs would both write /none/all.1"),
            ("/none/out/{index}", "both an output"),
            ("/none/{odd}/x", "not a valid file name"),
            ("/none/%{TASK_ID}", "use {task}, {odd}, {index}"),
            ("s3://bucket/{index}", "not a file system path"),
        ] {
            let refusal = checked(stdout, "/dev/null").unwrap_err();
            assert!(refusal.contains(why), "{stdout}: {refusal}");
        }
    }
}
