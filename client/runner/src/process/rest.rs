//! Waits for the processes that a job's first one leaves when it succeeds, such as the writer behind `>(gzip > out)`.
//!
//! Some never end, such as a server that the job has started for itself. So they are waited for as long as they work.

use super::family::stat;
use super::group::Group;
use super::usage;
use procfs::process::{FDPermissions, FDTarget, Process};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// The first and the maximum time between two looks at the processes.
const LOOK_FIRST: Duration = Duration::from_millis(5);
const LOOK_MAX: Duration = Duration::from_millis(250);
/// Processes work if they use this part of a core, are ready to run in half of the looks, or write this many bytes a
/// second. A loop that logs the machine's load does none of these.
const BUSY_PART: u32 = 10;
const BUSY_BYTES_PER_S: f64 = 16_384.0;
/// Maximum number of processes that are named.
const NAMES_MAX: usize = 5;
/// The exit codes of a process that has succeeded, or that its job has told to end: by SIGHUP, SIGINT, SIGPIPE or SIGTERM.
const HARMLESS: [i32; 5] = [0, 129, 130, 141, 143];

pub struct Rest<'a> {
    outputs: &'a [&'a Path],
    idle_max: Duration,
    on_wait: &'a (dyn Fn(Option<&str>) + Send + Sync),
    /// The processes at the last look.
    pub others: Vec<i32>,
    /// When to look next, and the pause before that. `None`: the first process still runs.
    next: Option<(Instant, Duration)>,
    /// CPU time and written bytes of each process that was seen.
    used: BTreeMap<i32, (Duration, u64)>,
    span: Span,
    /// The names of the processes at the last look, by their ids.
    names: BTreeMap<i32, String>,
    /// The files in the outputs' folders at the first look.
    files: Files,
    /// A process has had one of them open for writing.
    has_written: bool,
    /// How the first of the processes that did not end well has ended, and whether it may have cut an output short.
    trouble: Option<(String, bool)>,
}

type Files = BTreeMap<PathBuf, (u64, Option<SystemTime>)>;

/// What the processes have done since they were last found to work.
struct Span {
    began: Instant,
    cpu: Duration,
    bytes: u64,
    looks: u32,
    /// Those at which a process was ready to run, or waited for a disk.
    busy_looks: u32,
}

impl Span {
    fn new() -> Span {
        Span { began: Instant::now(), cpu: Duration::ZERO, bytes: 0, looks: 0, busy_looks: 0 }
    }
}

impl<'a> Rest<'a> {
    pub fn new(outputs: &'a [&'a Path], idle_max: Duration, on_wait: &'a (dyn Fn(Option<&str>) + Send + Sync)) -> Self {
        Rest {
            outputs,
            idle_max,
            on_wait,
            others: Vec::new(),
            next: None,
            used: BTreeMap::new(),
            span: Span::new(),
            names: BTreeMap::new(),
            files: Files::new(),
            has_written: false,
            trouble: None,
        }
    }

    /// Call this after a suspension, which must not count as idle time.
    pub fn resumed(&mut self) {
        self.span = Span::new();
    }

    pub async fn next_look(&self) {
        tokio::time::sleep_until(self.next.map_or_else(Instant::now, |(at, _)| at)).await;
    }

    /// Whether all processes have ended or are idle. `prints` says whether the pipe for their output is open.
    pub fn is_over(&mut self, group: &mut Group<'_>, prints: impl FnOnce() -> bool) -> bool {
        let now = Instant::now();
        match self.next {
            Some((at, _)) if now < at => return false,
            Some(_) => {}
            None => self.span = Span::new(),
        }
        self.others = group.others(prints());
        self.note_failures(group);
        if self.others.is_empty() {
            return true;
        } else if self.next.is_none() {
            self.files = self.list_files();
        }
        self.has_written = self.has_written || self.writes_output();
        let pause = self.next.map_or(LOOK_FIRST, |(_, pause)| LOOK_MAX.min(pause * 2));
        self.next = Some((now + pause, pause));
        self.measure();
        (self.on_wait)(Some(&format!("the command has exited, but the job is still waiting for {}", self.names())));
        if self.span.began.elapsed() < self.idle_max {
            return false;
        }
        let is_idle = self.is_idle();
        self.span = Span::new();
        if is_idle {
            self.give_up();
        }
        is_idle
    }

    /// The command cannot have noticed a failure after its own end.
    fn note_failures(&mut self, group: &mut Group<'_>) {
        let name = |&pid: &i32| Some((pid, format!("{} (process {pid})", stat(pid)?.comm.escape_debug())));
        let before = std::mem::replace(&mut self.names, self.others.iter().filter_map(name).collect());
        for (pid, name) in before.into_iter().filter(|(pid, _)| !self.others.contains(pid)) {
            if let Some(code) = group.exit_code_of(pid).filter(|code| !HARMLESS.contains(code) && !self.is_cut()) {
                let is_cut = self.has_written || self.list_files() != self.files;
                self.trouble =
                    Some((format!("{name} failed with exit code {code} after the command had ended"), is_cut));
            }
        }
    }

    fn list_files(&self) -> Files {
        let (mut next, mut files) = (self.outputs.iter().map(PathBuf::from).collect::<Vec<_>>(), Files::new());
        while let Some(folder) = next.pop() {
            for (path, found) in std::fs::read_dir(folder)
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
            {
                next.extend(found.is_dir().then(|| path.clone()));
                files.insert(path, (found.len(), found.modified().ok()));
            }
        }
        files
    }

    fn measure(&mut self) {
        for &pid in &self.others {
            let bytes = Process::new(pid).and_then(|process| process.io()).map_or(0, |io| io.wchar);
            let (cpu, first) = (usage::cpu_of(pid), self.span.looks == 0);
            let before =
                self.used.insert(pid, (cpu, bytes)).unwrap_or(if first { (cpu, bytes) } else { Default::default() });
            self.span.cpu += cpu.saturating_sub(before.0);
            self.span.bytes += bytes.saturating_sub(before.1);
        }
        let is_busy = self.others.iter().filter_map(|&pid| stat(pid)).any(|stat| matches!(stat.state, 'R' | 'D'));
        (self.span.looks, self.span.busy_looks) = (self.span.looks + 1, self.span.busy_looks + u32::from(is_busy));
    }

    pub fn is_idle(&self) -> bool {
        let Span { began, cpu, bytes, looks, busy_looks } = self.span;
        let time = began.elapsed();
        cpu * BUSY_PART < time && (bytes as f64) < BUSY_BYTES_PER_S * time.as_secs_f64() && busy_looks * 2 <= looks
    }

    /// Notes that the processes are about to be killed.
    pub fn give_up(&mut self) {
        if !self.others.is_empty() && !self.is_cut() {
            let advice = "make the command wait for its background processes or stop them";
            self.trouble = Some((
                format!("{} outlived the command, and was killed: {advice}", self.names()),
                self.writes_output(),
            ));
        }
    }

    fn is_cut(&self) -> bool {
        self.trouble.as_ref().is_some_and(|(_, is_cut)| *is_cut)
    }

    fn writes_output(&self) -> bool {
        let folders: Vec<_> = self.outputs.iter().filter_map(|folder| folder.canonicalize().ok()).collect();
        let processes = self.others.iter().filter(|_| !folders.is_empty());
        let mut open = processes.filter_map(|&pid| Process::new(pid).ok()?.fd().ok()).flatten().flatten();
        open.any(|file| match &file.target {
            FDTarget::Path(path) => {
                file.mode().contains(FDPermissions::WRITE) && folders.iter().any(|folder| path.starts_with(folder))
            }
            _ => false,
        })
    }

    fn names(&self) -> String {
        self.names.values().take(NAMES_MAX).cloned().collect::<Vec<_>>().join(", ")
    }

    /// The CPU time of the processes, as far as it was seen.
    pub fn cpu(&self) -> Duration {
        self.used.values().map(|(cpu, _)| *cpu).sum()
    }

    /// How processes have ended that did not end well, and whether that may have cut an output short.
    pub fn end(self) -> (Option<String>, bool) {
        if self.next.is_some() {
            (self.on_wait)(None);
        }
        self.trouble.map_or((None, false), |(text, is_cut)| (Some(text), is_cut))
    }
}
