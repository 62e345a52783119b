//! The variables that tell a job who it is and what it may use.

use crate::machine::login;
use crate::machine::scratch::MISSING;
use moso_client::{Command, Job};
use std::path::Path;
use std::sync::LazyLock;

const OMP: &str = "OMP_NUM_THREADS";
/// Without these, libraries start a thread for each core of the machine.
const THREADS: [&str; 10] = [
    OMP,
    "GOMAXPROCS",
    "JULIA_NUM_THREADS",
    "MKL_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "PYTHON_CPU_COUNT",
    "RAYON_NUM_THREADS",
    "ROOT_MAX_THREADS",
];
/// Batch systems set these for the whole allocation. They are replaced only if they are there.
static INHERITED: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let names =
        ["CUBACORES", "OMP_THREAD_LIMIT", "SLURM_CPUS_PER_TASK", "TF_LOOP_PARALLEL_ITERATIONS", "TF_NUM_THREADS"];
    names.into_iter().filter(|name| std::env::var_os(name).is_some()).collect()
});

const TRES: &str = "SLURM_TRES_PER_TASK";
static PER_TASK: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(TRES).ok());

/// Adds a job's variables to its command. The command's own settings of threads and of `TMPDIR` stay.
pub fn add_to(command: &mut Command, job: &Job, index: String, scratch: Option<&Path>, gpus: Vec<(&str, String)>) {
    let (cores, env) = (job.needs.cores.max(1).to_string(), &mut command.env);
    let scratch = scratch.map(|path| path.to_string_lossy().into_owned());
    // Most of the others would take precedence over it.
    let threads = env.get(OMP).filter(|text| text.parse::<u32>().is_ok()).unwrap_or(&cores).clone();
    let defaults = THREADS.iter().chain(&*INHERITED).map(|name| (*name, threads.clone()));
    for (name, value) in defaults.chain(scratch.clone().map(|path| ("TMPDIR", path))) {
        env.entry(name.to_owned()).or_insert(value);
    }
    // `srun` and `mpiexec` refuse to start if this contradicts `SLURM_CPUS_PER_TASK`.
    if let (Some(all), Some(cpus)) = (&*PER_TASK, env.get("SLURM_CPUS_PER_TASK")) {
        let own = with_cpus(all, cpus);
        env.entry(TRES.to_owned()).or_insert(own);
    }
    login::withhold(env, &job.owner);
    let own = [
        ("MOSO_JOB_ID", job.id.to_string()),
        ("MOSO_TASK_ID", job.task.to_string()),
        ("MOSO_ARRAY_INDEX", index),
        ("MOSO_ATTEMPT", job.attempt.to_string()),
        ("MOSO_QUEUE", job.queue.clone()),
        ("MOSO_CORES", cores),
    ];
    let memory = (job.needs.memory_mib > 0).then(|| ("MOSO_MEMORY_MIB", job.needs.memory_mib.to_string()));
    let own =
        own.into_iter().chain(memory).chain([("MOSO_SCRATCH", scratch.unwrap_or_else(|| MISSING.into()))]).chain(gpus);
    env.extend(own.map(|(name, value)| (name.to_owned(), value)));
    env.extend(
        job.counts.iter().map(|(name, count)| (format!("MOSO_COUNT_{}", name.to_uppercase()), count.to_string())),
    );
}

/// A list of Slurm's such as `cpu=4,gres/gpu=1`, with another number of CPUs.
fn with_cpus(list: &str, cpus: &str) -> String {
    let change = |part: &str| match ["cpu=", "cpu:"].into_iter().find(|start| part.starts_with(start)) {
        Some(start) => format!("{start}{cpus}"),
        None => part.to_owned(),
    };
    list.split(',').map(change).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_thread_count_is_inherited_from_the_submitter() {
        assert!(super::THREADS.into_iter().all(moso_data::environment::is_machine_specific));
    }

    #[test]
    fn only_the_cpus_of_slurms_list_change() {
        assert_eq!(
            ["cpu=4,gres/gpu=4", "cpu:32"].map(|list| super::with_cpus(list, "1")),
            ["cpu=1,gres/gpu=4", "cpu:1"]
        );
    }
}
