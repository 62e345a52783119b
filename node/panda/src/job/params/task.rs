//! The parameters of a task that have an effect. `docs/parameters.md` describes each of them.

use super::value::{
    Amount, AmountOrZero, Connectivity, Count, CpuTimeUnit, DiskUnit, Gigabytes, MemoryUnit, Names, Present, Text,
    Walltime, parameters,
};
use super::{Item, Params};
use moso_proto::pilot::MEMORY_MIB;
use moso_queue::base::limits::{ATTEMPTS_MAX, PRIORITY_MAX, WALL_TIME_S_MAX};
use serde_json::Value;

/// PanDA's priority for the tasks of users.
const PRIORITY: i32 = 1_000;

parameters! {
    /// The typed parameters of a task. They borrow from the client's map, which is what the cluster stores.
    TaskParams<'a> {
        // Name and owner.
        "taskName" => task_name: Text<'a>,
        "userName" => user_name: Text<'a>,
        "prodUserName" => prod_user_name: Text<'a>,
        "workingGroup" => working_group: Text<'a>,
        "vo" => vo: Text<'a>,
        "prodSourceLabel" => prod_source_label: Text<'a>,
        "processingType" => processing_type: Text<'a>,
        "campaign" => campaign: Text<'a>,
        "framework" => framework: Text<'a>,
        "gshare" => gshare: Text<'a>,
        "uniqueTaskName" => unique_task_name: bool,
        "taskPriority" => task_priority: Option<i64>,
        "currentPriority" => current_priority: Option<i64>,

        // Queues.
        "site" => site: Names<'a>,
        "includedSite" => included_site: Names<'a>,
        "excludedSite" => excluded_site: Names<'a>,
        "cloud" => cloud: Text<'a>,
        "PandaSite" => panda_site: Text<'a>,
        "ipConnectivity" => ip_connectivity: Connectivity,

        // The program.
        "architecture" => architecture: Option<&'a Value>,
        "transUses" => trans_uses: Text<'a>,
        "transHome" => trans_home: Text<'a>,
        "transPath" => trans_path: Text<'a>,
        "container_name" => container_name: Text<'a>,
        "sourceURL" => source_url: Text<'a>,
        "jobParameters" => job_parameters: &'a [Value],
        "buildSpec" => build_spec: Option<&'a Params>,
        "multiStepExec" => multi_step_exec: Option<&'a Params>,
        "encJobParams" => enc_job_params: bool,
        "writeInputToFile" => write_input_to_file: bool,
        "useSecrets" => use_secrets: bool,
        "noLoopingCheck" => no_looping_check: bool,
        "loopingCheck" => looping_check: Option<bool>,

        // Input and splitting.
        "noInput" => no_input: bool,
        "noWaitParent" => no_wait_parent: bool,
        "reuseSecOnDemand" => reuse_sec_on_demand: bool,
        "pfnList" => pfn_list: &'a [Value],
        "nFiles" => n_files: Count,
        "nFilesPerJob" => n_files_per_job: Count,
        "nMaxFilesPerJob" => n_max_files_per_job: Count,
        "nJobs" => n_jobs: Count,
        "nEvents" => n_events: Count,
        "nEventsPerJob" => n_events_per_job: Count,
        "nEventsPerFile" => n_events_per_file: Count,
        "nEventsPerInputFile" => n_events_per_input_file: Count,
        "useRealNumEvents" => use_real_num_events: Present,
        "nGBPerJob" => n_gb_per_job: Gigabytes,
        "runUntilClosed" => run_until_closed: bool,
        "respectLB" => respect_lb: bool,
        "orderByLB" => order_by_lb: bool,
        "skipEmptyInput" => skip_empty_input: bool,

        // Outputs and merging.
        "log" => log: Option<&'a Params>,
        "mergeSpec" => merge_spec: Option<&'a Params>,
        "destination" => destination: Text<'a>,
        "addNthFieldToLFN" => add_nth_field_to_lfn: Text<'a>,
        "useFileAsSourceLFN" => use_file_as_source_lfn: bool,
        "mergeOutput" => merge_output: bool,
        "umNameAtEnd" => um_name_at_end: bool,
        "nFilesPerMergeJob" => n_files_per_merge_job: Count,
        "nMaxFilesPerMergeJob" => n_max_files_per_merge_job: Count,
        "nEventsPerMergeJob" => n_events_per_merge_job: Count,
        "nGBPerMergeJob" => n_gb_per_merge_job: Gigabytes,
        "mergeCoreCount" => merge_core_count: u32,
        "mergeRamCount" => merge_ram_count: u32,

        // Resources. A number that is absent is 0 or `None`.
        "coreCount" => core_count: u32,
        "ramCount" => ram_count: u32,
        "memory" => memory: u32,
        "baseRamCount" => base_ram_count: u32,
        "walltime" => walltime: Walltime,
        "maxWalltime" => max_walltime: Amount,
        "ramUnit" => ram_unit: MemoryUnit,
        "ramCountUnit" => ram_count_unit: MemoryUnit,
        "workDiskCount" => work_disk_count: Count,
        "outDiskCount" => out_disk_count: Count,
        "workDiskUnit" => work_disk_unit: DiskUnit,
        "outDiskUnit" => out_disk_unit: DiskUnit,
        "cpuTime" => cpu_time: Amount,
        "cpuEfficiency" => cpu_efficiency: AmountOrZero,
        "baseWalltime" => base_walltime: AmountOrZero,
        "cpuTimeUnit" => cpu_time_unit: CpuTimeUnit,

        // Scouts, retries and the end.
        "maxAttempt" => max_attempt: u32,
        "maxFailure" => max_failure: u32,
        "retryRamMax" => retry_ram_max: u32,
        "scoutSuccessRate" => scout_success_rate: Option<i64>,
        "goal" => goal: Amount,
        "minCpuEfficiency" => min_cpu_efficiency: u32,
        "noAutoPause" => no_auto_pause: bool,
        "fixedSandbox" => fixed_sandbox: Present,
        "skipScout" => skip_scout: bool,
        "disableAutoRetry" => disable_auto_retry: bool,
        "disableAutoFinish" => disable_auto_finish: bool,
        "useExhausted" => use_exhausted: bool,
        "failWhenGoalUnreached" => fail_when_goal_unreached: bool,
    }
}

impl<'a> TaskParams<'a> {
    pub fn items(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        self.job_parameters.iter().filter_map(Value::as_object).map(Item::of)
    }

    /// Whether the program is told at which event of a file to begin. Otherwise, jobs that share a file read the same
    /// events.
    pub fn can_skip_events(&self) -> bool {
        self.items().any(|item| !item.hidden && item.value.contains("${SKIPEVENTS"))
    }

    /// Whether `processingType` has this word, with which the clients mark their kinds of task.
    pub fn is_kind(&self, kind: &str) -> bool {
        self.processing_type.split('-').any(|part| part == kind)
    }

    /// The owner that the client names. It counts only if the caller is not authenticated.
    pub fn owner(&self) -> &str {
        if self.user_name.is_empty() { &self.prod_user_name } else { &self.user_name }
    }

    pub fn label(&self) -> &str {
        if self.prod_source_label.is_empty() { "user" } else { &self.prod_source_label }
    }

    pub fn priority(&self) -> i32 {
        let max = i64::from(PRIORITY_MAX);
        self.task_priority.or(self.current_priority).map_or(PRIORITY, |given| given.clamp(-max, max) as i32)
    }

    /// Cores for each job.
    pub fn cores(&self) -> u32 {
        self.core_count.max(1)
    }

    /// The memory that the task requests for each job, in MiB.
    pub fn requested_memory_mib(&self) -> Option<u32> {
        let count = [self.ram_count, self.memory].into_iter().find(|&count| count > 0)?;
        let times = if self.ram_unit.per_core || self.ram_count_unit.per_core { self.cores() } else { 1 };
        Some(count.saturating_mul(times).saturating_add(self.base_ram_count))
    }

    /// Memory for each job, in MiB.
    pub fn memory_mib(&self) -> u32 {
        self.requested_memory_mib().unwrap_or(MEMORY_MIB.saturating_mul(self.cores()))
    }

    /// Maximum run time of each job, in seconds. 0: not given.
    pub fn wall_time_s(&self) -> u32 {
        self.max_walltime
            .map_or(self.walltime.limit_s, |hours| ((hours * 3_600.0).round() as u32).clamp(1, WALL_TIME_S_MAX))
    }

    /// The part of the jobs that must finish, in thousandths. 0: all. Clients give a percentage.
    pub fn goal_permille(&self) -> u32 {
        let permille = self.goal.map(|percent| (percent * 10.0).round() as u32);
        permille.filter(|&permille| permille < 1_000).unwrap_or(0)
    }

    /// Attempts for each job. PanDA counts attempts and failures, and stops at whichever limit comes first.
    pub fn attempts(&self, default: u32) -> u32 {
        let given = [self.max_attempt, self.max_failure].into_iter().filter(|&count| count > 0).min();
        if self.disable_auto_retry { 1 } else { given.unwrap_or(default).min(ATTEMPTS_MAX) }
    }
}
