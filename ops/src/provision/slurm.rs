//! Slurm: `sbatch`, `squeue` and `scancel`. Its nodes must see the provisioner's folder.

use super::batch::{BatchJob, BatchSystem, Call, Request, State};
use crate::format::text;

/// In a shorter allocation, Slurm's warning could come at the very start.
const WARNED_FROM_S: u32 = 600;
/// The options that can be left out, each with those of the user that replace it.
const OWN: [(&str, &[&str]); 8] = [
    ("nodes", &[]),
    ("ntasks", &[]),
    ("cpus-per-task", &["--cpus-per-gpu"]),
    ("mem", &["--mem-per-cpu", "--mem-per-gpu"]),
    ("gres", &["--gpus", "-G", "--gpus-per-node", "--gpus-per-task"]),
    ("tmp", &[]),
    ("time", &[]),
    ("signal", &[]),
];
/// The user's options that would break the count of workers, and what to do instead.
const REFUSED: [(&[&str], &str); 5] = [
    (&["--job-name", "-J"], "use --name before `--` instead, because moso finds its batch jobs by name"),
    (&["--time", "-t"], "use --time before `--` instead"),
    (&["--cpus-per-task", "-c"], "use --cores before `--` instead"),
    (
        &["--array", "-a", "--nodes", "-N", "--ntasks", "-n"],
        "each batch job runs one worker; use --max-workers to set the number of workers",
    ),
    (
        &["--wait", "-W", "--wrap", "--test-only"],
        "the provisioner submits its own script, and does not wait for \
     the batch job to finish",
    ),
];
/// `sbatch` would prefer these variables to the script's lines.
const OVERRIDING: [&str; 9] = [
    "SBATCH_ARRAY_INX",
    "SBATCH_ERROR",
    "SBATCH_GRES",
    "SBATCH_JOB_NAME",
    "SBATCH_MEM_PER_NODE",
    "SBATCH_OUTPUT",
    "SBATCH_SIGNAL",
    "SBATCH_TIMELIMIT",
    "SBATCH_WAIT",
];

pub struct Slurm {
    request: Request,
    /// The value of `--clusters`.
    clusters: Option<String>,
}

/// The value of an option among the user's words. Empty: it has none.
fn value<'a>(words: &'a [String], option: &str) -> Option<&'a str> {
    words.iter().enumerate().rev().find_map(|(at, word)| match word.strip_prefix(option)? {
        "" => Some(words.get(at + 1).map_or("", String::as_str)),
        rest if option.starts_with("--") => rest.strip_prefix('='),
        rest => Some(rest),
    })
}

impl Slurm {
    pub fn new(request: Request) -> Result<Slurm, String> {
        request.check_omitted(&OWN.map(|(name, _)| name))?;
        let given = |option: &str| value(&request.extra, option);
        for (options, instead) in REFUSED {
            let is_harmless =
                |option: &str| ["--nodes", "-N", "--ntasks", "-n"].contains(&option) && given(option) == Some("1");
            if let Some(option) = options.iter().find(|option| given(option).is_some() && !is_harmless(option)) {
                return Err(format!("{option} cannot be passed to sbatch: {instead}"));
            }
        }
        if let Some(word) = request.extra.first().filter(|word| !word.starts_with('-')) {
            return Err(format!("{word:?} is not an sbatch option: use --setup to add lines to the batch script"));
        }
        let clusters = ["--clusters", "--cluster", "-M"].into_iter().find_map(given).map(str::to_owned);
        let of_environment =
            || ["SBATCH_CLUSTERS", "SLURM_CLUSTERS"].into_iter().find_map(|name| std::env::var(name).ok());
        Ok(Slurm { clusters: clusters.or_else(of_environment).filter(|names| !names.is_empty()), request })
    }

    /// Whether the user has neither left out nor replaced one of the [`OWN`] options.
    fn asks(&self, option: &str) -> bool {
        let mut others = OWN.iter().filter(|(own, _)| *own == option).flat_map(|(_, others)| *others);
        !others.any(|other| value(&self.request.extra, other).is_some())
            && !self.request.omit.iter().any(|name| name == option)
    }

    fn script(&self) -> String {
        let Request { name, resources, gpus, time_s, folder, own_program, program, .. } = &self.request;
        let size = |mib: u32| (mib > 0).then(|| format!("{mib}M"));
        let values = [
            Some("1".to_owned()),
            Some("1".to_owned()),
            Some(resources.cores.to_string()),
            size(resources.memory_mib),
            (*gpus > 0).then(|| format!("gpu:{gpus}")),
            size(resources.disk_mib),
            Some(time_s.div_ceil(60).to_string()),
            (*time_s >= WARNED_FROM_S).then(|| "B:USR1@60".to_owned()),
        ];
        let asked = OWN.into_iter().zip(values).filter(|((option, _), _)| self.asks(option));
        let lines = asked.filter_map(|((option, _), given)| Some(format!("#SBATCH --{option}={}\n", given?)));
        let folder = folder.to_string_lossy();
        let program = program.clone().unwrap_or_else(|| own_program.to_string_lossy().into_owned());
        let (lines, commands) = (lines.collect::<String>(), self.request.commands(&text::quoted(&program), &folder));
        let log = folder.replace('%', "%%");
        format!("#!/bin/bash\n#SBATCH --job-name={name}\n#SBATCH --output=\"{log}/%j.log\"\n{lines}{commands}")
    }
}

fn state(name: &str, reason: &str) -> State {
    match name {
        "PENDING" if reason.to_lowercase().contains("held") || reason == "JobHoldMaxRequeue" => State::Held,
        "PENDING" | "REQUEUED" | "REQUEUE_FED" | "EXPEDITING" => State::Waiting,
        "REQUEUE_HOLD" | "RESV_DEL_HOLD" | "SPECIAL_EXIT" => State::Held,
        "RUNNING" | "CONFIGURING" => State::Running,
        "COMPLETING" | "STAGE_OUT" => State::Ending,
        "BOOT_FAIL" | "CANCELLED" | "COMPLETED" | "DEADLINE" | "FAILED" | "NODE_FAIL" | "OUT_OF_MEMORY"
        | "PREEMPTED" | "REVOKED" | "TIMEOUT" => State::Ended,
        _ => State::Unknown,
    }
}

impl BatchSystem for Slurm {
    fn name(&self) -> &'static str {
        "Slurm"
    }

    /// Those of a batch job in which the provisioner runs would pass for the worker's, and others would filter lists.
    fn hides(&self, variable: &str) -> bool {
        let is_foreign = ["SLURM_", "SQUEUE_", "SCANCEL_"].iter().any(|start| variable.starts_with(start));
        is_foreign && !["SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_JWT"].contains(&variable)
            || OVERRIDING.contains(&variable)
            || ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "ZE_AFFINITY_MASK"].contains(&variable)
    }

    fn submit(&self) -> Call {
        let mut call = Call { input: self.script(), ..Call::new(["sbatch", "--parsable"]) };
        call.argv.extend(self.clusters.iter().map(|names| format!("--clusters={names}")));
        let Request { name, gpus, extra, .. } = &self.request;
        call.argv.extend(extra.iter().cloned());
        // The user's list replaces the script's as a whole.
        let others = value(extra, "--gres").filter(|list| !list.contains("gpu") && self.asks("gres") && *gpus > 0);
        call.argv.extend(others.map(|list| format!("--gres={list},gpu:{gpus}").replace("=none,", "=")));
        // The last one counts, and `sbatch` accepts abbreviations that are not refused here.
        call.argv.push(format!("--job-name={name}"));
        call
    }

    fn read_id(&self, output: &str) -> Option<String> {
        // Sites print their own lines too.
        let is_id = |line: &&str| line.split(';').next().is_some_and(|number| number.parse::<u64>().is_ok());
        let id = output.lines().map(str::trim).rfind(is_id)?;
        Some(if self.clusters.is_some() { id } else { id.split(';').next()? }.to_owned())
    }

    fn list(&self) -> Call {
        let mut call = Call::new(["squeue", "--all", "--states=all", "--format=%A|%T|%r"]);
        call.argv.extend([format!("--user={}", nix::unistd::getuid()), format!("--name={}", self.request.name)]);
        // --noheader would also remove the lines that say to which cluster the jobs belong.
        call.argv
            .push(self.clusters.as_ref().map_or_else(|| "--noheader".into(), |names| format!("--clusters={names}")));
        call
    }

    fn read_list(&self, output: &str) -> Option<Vec<BatchJob>> {
        // Some versions leave out the name of a single cluster.
        let mut cluster = self.clusters.as_deref().filter(|names| !names.contains(',') && *names != "all");
        let mut jobs = Vec::new();
        for line in output.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("JOBID|")) {
            if let Some(name) = line.strip_prefix("CLUSTER: ") {
                cluster = Some(name);
                continue;
            }
            let [number, name, reason] = line.splitn(3, '|').collect::<Vec<_>>()[..] else { return None };
            number.parse::<u64>().ok()?;
            let state = state(name, reason);
            let reason = match reason {
                "None" if matches!(state, State::Ended | State::Unknown) => name,
                // Slurm keeps the reason for which it waited.
                _ if name == "CANCELLED" => name,
                "None" => "",
                reason => reason,
            };
            // Without its cluster, the number could refer to an unrelated job.
            let id = if self.clusters.is_some() { format!("{number};{}", cluster?) } else { number.to_owned() };
            jobs.push(BatchJob { id, state, reason: reason.to_owned() });
        }
        Some(jobs)
    }

    fn cancel(&self, ids: &[String]) -> Vec<Call> {
        let mut ids: Vec<(&str, &str)> = ids.iter().map(|id| id.split_once(';').unwrap_or((id, ""))).collect();
        ids.sort_by_key(|(_, cluster)| *cluster);
        let call = |ids: &[(&str, &str)]| {
            let mut call = Call::new(["scancel", "--state=PENDING", &format!("--name={}", self.request.name)]);
            call.argv.extend(Some(ids[0].1).filter(|name| !name.is_empty()).map(|name| format!("--clusters={name}")));
            call.argv.extend(ids.iter().map(|(number, _)| (*number).to_owned()));
            call
        };
        ids.chunk_by(|a, b| a.1 == b.1).map(call).collect()
    }

    fn cancel_all(&self) -> String {
        let clusters = self.clusters.as_ref().map(|names| format!(" --clusters={names}")).unwrap_or_default();
        format!("scancel --user=$USER --name={}{clusters}", self.request.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::Resources;

    fn slurm(extra: &str, omit: &str) -> Result<Slurm, String> {
        let [extra, omit] = [extra, omit].map(|text| text.split_whitespace().map(str::to_owned).collect());
        let resources = Resources { cores: 8, memory_mib: 100, disk_mib: 0 };
        Slurm::new(Request { name: "own".into(), resources, gpus: 2, time_s: 601, extra, omit, ..Request::default() })
    }

    #[test]
    fn the_users_options_replace_those_of_the_script() {
        let lines = |extra, omit| {
            let script = slurm(extra, omit).unwrap().script();
            script.lines().filter_map(|line| line.strip_prefix("#SBATCH --")).skip(4).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(lines("-p gpu -N1", ""), "cpus-per-task=8 mem=100M gres=gpu:2 time=11 signal=B:USR1@60");
        assert_eq!(lines("--gpus=a100:2 --time-min=5", "mem signal"), "cpus-per-task=8 time=11");
        let line = slurm("--gres lscratch:100 --job=x", "").unwrap().submit().argv.join(" ");
        assert!(line.ends_with("--job=x --gres=lscratch:100,gpu:2 --job-name=own"), "{line}");
        for (extra, omit) in [("-Jx", ""), ("--nodes 2", ""), ("--time=5", ""), ("script.sh", ""), ("", "job-name")] {
            assert!(slurm(extra, omit).is_err(), "{extra} {omit}");
        }
    }

    #[test]
    fn a_job_in_another_cluster_keeps_that_name() {
        let slurm = slurm("-M a,b", "").unwrap();
        assert_eq!(slurm.read_id("Your account is low.\n7;b\n").unwrap(), "7;b");
        assert!(slurm.list().line().ends_with("'--clusters=a,b'"));
        assert!(!slurm.list().line().contains("--noheader"));
        let list = "CLUSTER: a\nJOBID|STATE|REASON\n7|RESIZING|None\n\n\
                    CLUSTER: b\nJOBID|STATE|REASON\n7|PENDING|Priority\n8|PENDING|JobHeldUser\n";
        let jobs = slurm.read_list(list).unwrap();
        assert_eq!(slurm.read_list("7|PENDING|Priority\n"), None);
        let found: Vec<_> = jobs.iter().map(|job| (&*job.id, job.state)).collect();
        assert_eq!(found, [("7;a", State::Unknown), ("7;b", State::Waiting), ("8;b", State::Held)]);
        assert_eq!(
            slurm.cancel(&["7;b".into(), "8;b".into()])[0].line(),
            "scancel --state=PENDING --name=own --clusters=b 7 8"
        );
        assert_eq!(slurm.read_list("slurm_load_jobs error: Socket timed out"), None);
    }

    #[test]
    fn a_requeued_job_waits_until_slurm_gives_up() {
        assert_eq!(state("EXPEDITING", "None"), State::Waiting);
        assert_eq!(state("PENDING", "JobHoldMaxRequeue"), State::Held);
    }
}
