//! What a batch system has given to this process.

use super::gpus;
use moso_client::v1::Resources;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How long Slurm's controller may take to say how much time is left.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum length of a batch job's name, bytes. The cluster limits names.
const NAME_BYTES_MAX: usize = 128;

/// The part of a machine that Slurm or HTCondor has given to a batch job.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Allocation {
    /// `Slurm` or `HTCondor`.
    pub system: &'static str,
    /// The batch job's id.
    pub id: String,
    /// The batch job's name.
    pub name: String,
    /// 0: not limited, or unknown.
    pub resources: Resources,
    /// The GPUs, as `CUDA_VISIBLE_DEVICES` names them.
    pub gpus: Vec<String>,
    /// When the batch system ends the job. `None`: it does not say.
    pub ends_at: Option<Instant>,
    /// The folder that the batch job has for temporary files.
    pub scratch: Option<PathBuf>,
}

type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Allocation {
    /// The allocation in which this process runs. It may run `squeue`, so call it before
    /// [`adopt_orphans`](crate::adopt_orphans).
    pub fn find() -> Option<Allocation> {
        let variable = &|name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let file = |name| std::fs::read_to_string(variable(name)?).ok();
        // HTCondor's own workers often run in Slurm, and seldom the other way round.
        let mut found = match file("_CONDOR_MACHINE_AD") {
            Some(machine) => of_condor(&machine, &file("_CONDOR_JOB_AD").unwrap_or_default(), variable),
            None => {
                let found = of_slurm(variable)?;
                Allocation { ends_at: slurm_end(&found.id, variable), ..found }
            }
        };
        found.name.retain(|c| !c.is_control());
        found.name.truncate(found.name.floor_char_boundary(NAME_BYTES_MAX));
        found.scratch.take_if(|folder| !folder.is_dir());
        Some(found)
    }
}

fn of_slurm(variable: Variables<'_>) -> Option<Allocation> {
    let number = |name| variable(name).and_then(|text| text.parse::<u32>().ok());
    // The shell of `salloc` has a job's id too, but runs on the login node.
    let (id, cores) = (variable("SLURM_JOB_ID")?, number("SLURM_CPUS_ON_NODE")?);
    let per_core = || Some(number("SLURM_MEM_PER_CPU")?.saturating_mul(cores));
    let mut gpus = gpus::named(variable).unwrap_or_default();
    let on_node = number("SLURM_GPUS_ON_NODE");
    let per_gpu = number("SLURM_MEM_PER_GPU").map(|each| each.saturating_mul(on_node.unwrap_or(gpus.len() as u32)));
    let memory_mib = number("SLURM_MEM_PER_NODE").or_else(per_core).or(per_gpu).unwrap_or(0);
    // `srun` may start several workers on a node, and each is told of all that they have together.
    let tasks = variable("SLURM_GTIDS").map_or(1, |ids| ids.split(',').count());
    let is_bound = || ["SLURM_GPUS_PER_TASK", "SLURM_GPU_BIND"].into_iter().any(|name| variable(name).is_some());
    if tasks > 1 && on_node.map_or_else(|| !is_bound(), |all| gpus.len() == all as usize) {
        gpus = gpus.into_iter().skip(number("SLURM_LOCALID").unwrap_or(0) as usize).step_by(tasks).collect();
    }
    let part = |all: u32| (all / tasks as u32).max(all.min(1));
    Some(Allocation {
        system: "Slurm",
        id,
        name: variable("SLURM_JOB_NAME").unwrap_or_default(),
        resources: Resources { cores: part(cores), memory_mib: part(memory_mib), disk_mib: 0 },
        gpus,
        ends_at: None,
        scratch: variable("SLURM_TMPDIR").or_else(|| variable("TMPDIR")).map(PathBuf::from),
    })
}

/// Converts a Unix time. A time in the past becomes the present.
fn instant_of(unix_s: u64) -> Option<Instant> {
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(unix_s))?;
    Instant::now().checked_add(time.duration_since(SystemTime::now()).unwrap_or_default())
}

fn slurm_end(id: &str, variable: Variables<'_>) -> Option<Instant> {
    let now = Instant::now();
    // Only newer versions say it.
    if let Some(end_s) = variable("SLURM_JOB_END_TIME").and_then(|text| text.parse().ok()) {
        return instant_of(end_s);
    }
    let Some(answer) = squeue(id) else {
        tracing::warn!(
            "`squeue` does not report when this batch job ends: use --time-limit so that jobs finish in time"
        );
        return None;
    };
    // The jobs of an array have the id of its last one too.
    let own = answer.lines().find_map(|line| line.trim().strip_prefix(id)?.strip_prefix(' '))?;
    now.checked_add(slurm_time(own)?)
}

fn squeue(id: &str) -> Option<String> {
    let mut squeue = Command::new("squeue");
    squeue.args(["--noheader", "--format=%A %L", "--jobs", id]).stdin(Stdio::null()).stderr(Stdio::null());
    // They could filter the job out.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"SQUEUE_")) {
        squeue.env_remove(name);
    }
    let (mut child, started) = (squeue.stdout(Stdio::piped()).spawn().ok()?, Instant::now());
    while child.try_wait().ok()?.is_none() && started.elapsed() < QUERY_TIMEOUT {
        std::thread::sleep(Duration::from_millis(5));
    }
    // This does nothing to one that has ended.
    let _ = child.kill();
    let output = child.wait_with_output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

/// `[[DAYS-]HOURS:]MINUTES:SECONDS`. `None`: a word such as `UNLIMITED`.
fn slurm_time(text: &str) -> Option<Duration> {
    let mut parts = text.trim().rsplit([':', '-']).zip([1, 60, 3_600, 86_400]);
    parts
        .try_fold(0, |sum, (part, unit)| Some(sum + u64::from(part.parse::<u32>().ok()?) * unit))
        .map(Duration::from_secs)
}

/// `machine`, `job`: the ClassAds of the slot and of the batch job.
fn of_condor(machine: &str, job: &str, variable: Variables<'_>) -> Allocation {
    fn value<'a>(ad: &'a str, name: &str) -> &'a str {
        let mut pairs = ad.lines().filter_map(|line| line.split_once('='));
        pairs
            .find(|(key, _)| key.trim().eq_ignore_ascii_case(name))
            .map_or("", |(_, value)| value.trim().trim_matches('"'))
    }
    let number = |name| value(machine, name).parse::<f64>().unwrap_or(0.0);
    let assigned = gpus::list(&value(machine, "AssignedGPUs").replace("CUDA", ""));
    let seconds = |ad: &str, name: &str| value(ad, name).parse::<u64>().ok().filter(|seconds| *seconds > 0);
    let start_s = seconds(job, "JobCurrentStartDate").or_else(|| Some(UNIX_EPOCH.elapsed().ok()?.as_secs()));
    let ends = ["AllowedExecuteDuration", "AllowedJobDuration"].map(|name| start_s?.checked_add(seconds(job, name)?));
    let end_s = ends.into_iter().flatten().chain(seconds(machine, "GLIDEIN_ToDie")).min();
    Allocation {
        system: "HTCondor",
        id: format!("{}.{}", value(job, "ClusterId"), value(job, "ProcId")),
        name: value(job, "JobBatchName").to_owned(),
        // `Disk` is left out: unless a job asks for some, it is only as much as its input takes.
        resources: Resources { cores: number("Cpus") as u32, memory_mib: number("Memory") as u32, disk_mib: 0 },
        gpus: gpus::named(variable).filter(|named| named.len() == assigned.len()).unwrap_or(assigned),
        ends_at: end_s.and_then(instant_of),
        scratch: variable("_CONDOR_SCRATCH_DIR").map(PathBuf::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(text: &str) -> impl Fn(&str) -> Option<String> {
        move |name| text.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
    }

    #[test]
    fn slurm_says_what_a_task_has() {
        let of = |more: &str| {
            let found = of_slurm(&variables(&format!("SLURM_JOB_ID=7 {more}")))?;
            Some((found.resources.cores, found.resources.memory_mib, found.gpus.join(",")))
        };
        assert_eq!(of("SLURM_MEM_PER_NODE=1024"), None);
        assert_eq!(of("SLURM_CPUS_ON_NODE=4 SLURM_GTIDS=0 SLURM_MEM_PER_NODE=1024"), Some((4, 1_024, "".into())));
        assert_eq!(
            of("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_CPU=100 CUDA_VISIBLE_DEVICES=NoDevFiles"),
            Some((4, 400, "".into()))
        );
        assert_eq!(
            of("SLURM_CPUS_ON_NODE=4 SLURM_MEM_PER_GPU=300 ROCR_VISIBLE_DEVICES=2,3"),
            Some((4, 600, "2,3".into()))
        );
        let second = "SLURM_CPUS_ON_NODE=8 SLURM_GTIDS=4,5 SLURM_LOCALID=1 CUDA_VISIBLE_DEVICES=0,1,2,3";
        assert_eq!(of(second), Some((4, 0, "1,3".into())));
        let bound = "SLURM_CPUS_ON_NODE=2 SLURM_GTIDS=0,1 SLURM_LOCALID=1 SLURM_GPUS_ON_NODE=2 SLURM_MEM_PER_GPU=300";
        for seen in ["1", "0,1"] {
            assert_eq!(of(&format!("{bound} CUDA_VISIBLE_DEVICES={seen}")), Some((1, 300, "1".into())));
        }
    }

    #[test]
    fn slurms_times_are_read() {
        let seconds =
            ["4:59", "1:00:00", "2-01:00:05", "UNLIMITED", "INVALID"].map(|text| slurm_time(text).map(|t| t.as_secs()));
        assert_eq!(seconds, [Some(299), Some(3_600), Some(176_405), None, None]);
    }

    #[test]
    fn htcondor_says_what_a_slot_has() {
        let (machine, job) =
            ("TotalCpus = 16.0\nCpus = 4\nMemory = 1024\n", "ClusterId = 12\nProcId = 0\nJobBatchName = \"a\"\n");
        let found = of_condor(machine, job, &variables("CUDA_VISIBLE_DEVICES=10000"));
        assert_eq!(
            (&*found.id, &*found.name, found.resources.cores, found.resources.memory_mib),
            ("12.0", "a", 4, 1_024)
        );
        assert!(found.gpus.is_empty());
        assert_eq!(of_condor("AssignedGPUs = \"CUDA1, CUDA3\"", job, &|_| None).gpus, ["1", "3"]);
    }

    #[test]
    fn the_earliest_of_htcondors_time_limits_applies() {
        let now_s = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let hours = |machine: &str, job: &str| {
            Some((of_condor(machine, job, &|_| None).ends_at? - Instant::now()).as_secs().div_ceil(3_600))
        };
        let job = format!("JobCurrentStartDate = {}\nAllowedJobDuration = 14400", now_s - 3_600);
        assert_eq!(hours("", ""), None);
        assert_eq!(hours("", "AllowedExecuteDuration = 14400"), Some(4));
        assert_eq!(hours("", &job), Some(3));
        assert_eq!(hours(&format!("GLIDEIN_ToDie = {}", now_s + 7_200), &job), Some(2));
    }
}
