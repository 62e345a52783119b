//! HTCondor: `condor_submit`, `condor_q` and `condor_rm`. It copies the program and the credentials to the worker.

use super::batch::{BatchJob, BatchSystem, Call, Request, State, words};
use crate::format::text;
use nix::unistd::getuid;
use serde::Deserialize;

const SCRIPT: &str = "worker.sh";
/// The lines that can be left out.
const OWN: [&str; 5] = ["request_cpus", "request_memory", "request_gpus", "request_disk", "+MaxRuntime"];
/// The user's lines that would break the count of workers, or their start.
const REFUSED: [&str; 10] = [
    "queue",
    "initialdir",
    "initial_dir",
    "should_transfer_files",
    "batch_name",
    "executable",
    "arguments",
    "transfer_input_files",
    "+jobbatchname",
    "my.jobbatchname",
];

pub struct Condor(Request);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ad {
    cluster_id: u64,
    proc_id: u64,
    job_status: u32,
    #[serde(default)]
    hold_reason: String,
    #[serde(default)]
    last_rej_match_reason: String,
}

impl Condor {
    pub fn new(request: Request) -> Result<Condor, String> {
        request.check_omitted(&OWN)?;
        for line in &request.extra {
            let key = line.trim().split(['=', ' ']).next().unwrap_or_default().to_lowercase();
            if REFUSED.contains(&&*key) {
                return Err(format!("{key} cannot be passed to condor_submit: the provisioner sets it"));
            } else if !line.contains('=') || line.starts_with('-') || line.contains(['\n', '\r']) {
                return Err(format!(
                    "{line:?} is not a valid submit file line: pass each line as one quoted argument, such as \
                     'requirements = Arch == \"X86_64\"'"
                ));
            }
        }
        let paths = [&request.folder, &request.own_program];
        if let Some(path) = paths.iter().find(|path| path.to_string_lossy().contains([',', '$'])) {
            return Err(format!("HTCondor cannot copy from {}: the path contains a comma or a $", path.display()));
        }
        Ok(Condor(request))
    }

    /// `condor_q` may list the jobs of all users. `Owner` would not do, because a remote scheduler may know the user by
    /// another name.
    fn own(&self) -> String {
        format!("JobBatchName == \"{}\" && MosoUid == {}", self.0.name, getuid())
    }
}

impl BatchSystem for Condor {
    fn name(&self) -> &'static str {
        "HTCondor"
    }

    fn script_file(&self) -> Option<(&'static str, String)> {
        let copy = || format!("./{}", self.0.own_program.file_name().unwrap_or_default().to_string_lossy());
        let program = text::quoted(&self.0.program.clone().unwrap_or_else(copy));
        // The user's lines may leave the folder. HTCondor gives a job no PATH or HOME, and `module` comes from a profile.
        let commands = self.0.commands(&program, ".").replace("\nexec ", "\ncd \"$_CONDOR_SCRATCH_DIR\"\nexec ");
        let login = if self.0.setup.is_empty() { "" } else { " -l" };
        Some((SCRIPT, format!("#!/bin/bash{login}\nexport PATH HOME=~\n{commands}")))
    }

    fn submit(&self) -> Call {
        let Request { name, resources, gpus, time_s, folder, own_program, program, files, extra, omit, .. } = &self.0;
        let disk_kib = u64::from(resources.disk_mib) << 10;
        // The worker keeps to its time limit by itself. CERN schedules by this attribute, or else by a flavour.
        let has_flavour = extra.iter().any(|line| line.to_lowercase().contains("jobflavour"));
        let time_s = if has_flavour { 0 } else { *time_s };
        let values = [resources.cores.into(), resources.memory_mib.into(), (*gpus).into(), disk_kib, time_s.into()];
        let wanted =
            OWN.into_iter().zip(values).filter(|(key, value)| *value > 0 && !omit.iter().any(|name| name == key));
        let copied =
            files.iter().map(|(_, file)| folder.join(file)).chain(program.is_none().then(|| own_program.clone()));
        let copied: Vec<String> = copied.map(|path| path.to_string_lossy().into_owned()).collect();
        let mut lines = vec![
            format!("batch_name = {name}"),
            format!("+MosoUid = {}", getuid()),
            format!("initialdir = {}", folder.display()),
            format!("executable = {}", folder.join(SCRIPT).display()),
            "should_transfer_files = YES".into(),
            format!("transfer_input_files = {}", copied.join(", ")),
            "transfer_output_files = \"\"".into(),
            "error = $(ClusterId).$(ProcId).log".into(),
        ];
        lines.extend(wanted.map(|(key, value)| format!("{key} = {value}")).chain(extra.iter().cloned()));
        Call { input: lines.join("\n") + "\nqueue\n", ..Call::new(["condor_submit", "-terse", "-"]) }
    }

    fn read_id(&self, output: &str) -> Option<String> {
        let is_id = |id: &&str| id.split_once('.').is_some_and(|(cluster, _)| cluster.parse::<u64>().is_ok());
        output.lines().filter_map(|line| Some(line.split_once(" - ")?.0.trim())).rfind(is_id).map(str::to_owned)
    }

    fn list(&self) -> Call {
        let (attributes, own) = ("ClusterId,ProcId,JobStatus,HoldReason,LastRejMatchReason", self.own());
        Call::new(["condor_q", "-json", "-attributes", attributes, "-constraint", &own])
    }

    fn read_list(&self, output: &str) -> Option<Vec<BatchJob>> {
        let ads: Vec<Ad> = if output.trim().is_empty() { Vec::new() } else { serde_json::from_str(output).ok()? };
        let job = |ad: Ad| {
            let state = match ad.job_status {
                1 => State::Waiting,
                2 => State::Running,
                3 | 6 => State::Ending,
                4 => State::Ended,
                5 => State::Held,
                _ => State::Unknown,
            };
            let reason = match state {
                State::Held => words(&ad.hold_reason),
                State::Waiting => words(&ad.last_rej_match_reason),
                _ => String::new(),
            };
            BatchJob { id: format!("{}.{}", ad.cluster_id, ad.proc_id), state, reason }
        };
        Some(ads.into_iter().map(job).collect())
    }

    fn cancel(&self, ids: &[String]) -> Vec<Call> {
        let clusters: Vec<&str> = ids.iter().filter_map(|id| id.split('.').next()).collect();
        let those =
            format!("{} && member(ClusterId, {{{}}}) && member(JobStatus, {{1, 5}})", self.own(), clusters.join(", "));
        vec![Call::new(["condor_rm", "-constraint", &those])]
    }

    fn cancel_all(&self) -> String {
        Call::new(["condor_rm", "-constraint", &self.own()]).line()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_users_own_batch_jobs_are_listed_and_cancelled() {
        let condor = Condor::new(Request::default()).unwrap();
        assert!(condor.submit().input.contains(&format!("\n+MosoUid = {}\n", getuid())));
        for line in [condor.list().line(), condor.cancel(&["1.0".into()])[0].line(), condor.cancel_all()] {
            assert!(line.contains(&format!("&& MosoUid == {}", getuid())), "{line}");
        }
    }

    #[test]
    fn the_worker_tries_the_provisioners_pythons() {
        let request = Request { pythons: vec!["/my env/python3".into(), "/bin/python3".into()], ..Request::default() };
        let (_, script) = Condor::new(request).unwrap().script_file().unwrap();
        assert!(script.contains("\nexport MOSO_EXTRA_PYTHONS='/my env/python3:/bin/python3'\n"), "{script}");
    }
}
