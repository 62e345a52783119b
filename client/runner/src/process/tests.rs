//! These tests run real processes.

mod isolated;

use super::*;
use moso_client::limits::OUTPUT_BYTES_MAX;
use std::future::pending;
use std::path::Path;
use std::sync::Mutex;

fn shell(script: &str) -> Command {
    Command::new(["sh", "-c", script])
}

async fn run(
    command: &Command,
    env: &[(&str, String)],
    wall_time: Option<Duration>,
    stop: impl Future<Output = Stop>,
) -> io::Result<Ended> {
    Process { env: env.to_vec(), wall_time, idle_max: Duration::from_millis(200), ..Process::new(command) }
        .run(stop)
        .await
}

async fn run_shell(script: &str) -> Ended {
    run(&shell(script), &[], None, pending()).await.unwrap()
}

/// Fails a test that hangs.
async fn within<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("the test hangs")
}

async fn appears(file: &Path) {
    while !file.exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn text(ended: &Ended) -> &str {
    std::str::from_utf8(&ended.output).unwrap()
}

/// Waits until the process whose id the job printed has ended. A killed process takes a moment to exit, and may then
/// remain a zombie until init reaps it.
async fn gone(ended: &Ended) {
    let pid: u32 = text(ended).lines().next().unwrap().trim().parse().unwrap();
    ends(pid).await;
}

async fn ends(pid: u32) {
    let runs = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        !stat.is_empty() && !stat.contains(") Z ")
    };
    within(async {
        while runs() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn exit_code_and_both_outputs_are_kept() {
    let ended = within(run_shell("echo out; echo err >&2; exit 3")).await;
    assert_eq!(ended.stderr, "err\n");
    assert_eq!((ended.cause, ended.exit_code), (Cause::Exited, 3));
    assert_eq!(text(&ended), "out\nerr\n");
    assert_eq!(within(run_shell("exit 0")).await.exit_code, 0);
}

#[tokio::test]
async fn a_change_of_stream_keeps_the_order() {
    for script in ["echo a >&2; echo b", "(seq 50000; echo a) > /dev/stderr; echo b", "seq 50000; echo a; echo b >&2"] {
        let ended = within(run_shell(script)).await;
        assert!(text(&ended).ends_with("a\nb\n"), "{script}: {}", text(&ended));
    }
}

#[tokio::test]
async fn the_end_of_a_long_output_is_kept() {
    let ended = within(run_shell("seq 1 50000; echo last")).await;
    assert_eq!(ended.output.len(), OUTPUT_BYTES_MAX);
    assert!(text(&ended).ends_with("49999\n50000\nlast\n"));
}

#[tokio::test]
async fn variables_and_folder_are_set() {
    let mut command = shell("echo $A $MOSO_JOB_ID; pwd");
    command.env.insert("A".into(), "a".into());
    command.cwd = Some("/".into());
    let env = [("MOSO_JOB_ID", "17".to_owned())];
    let ended = within(run(&command, &env, None, pending())).await.unwrap();
    assert_eq!(text(&ended), "a 17\n/\n");
    command.argv = vec!["printenv".into(), "PWD".into()];
    assert_eq!(text(&within(run(&command, &env, None, pending())).await.unwrap()), "/\n");
}

#[tokio::test]
async fn the_wall_time_ends_the_whole_group() {
    // The first process waits for a child that would outlive it.
    let command = shell("sleep 600 & echo $!; wait");
    // On a loaded machine, the time may be over before the shell has started its child.
    for limit in (0..8).map(|doubled| Duration::from_millis(300 << doubled)) {
        let ended = within(run(&command, &[], Some(limit), pending())).await.unwrap();
        assert_eq!(
            (ended.cause, ended.signal, ended.exit_code),
            (Cause::WallTime, Some(Signal::SIGTERM as i32), 128 + 15)
        );
        if !ended.output.is_empty() {
            return gone(&ended).await;
        }
    }
    panic!("the shell never started its child");
}

#[tokio::test]
async fn a_job_that_ignores_sigterm_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let ready = folder.path().join("ready");
    let command = shell(&format!("trap '' TERM; echo $$; touch {}; while :; do sleep 0.05; done", ready.display()));
    let stop = async {
        appears(&ready).await;
        Stop::Fenced
    };
    let ended = within(run(&command, &[], None, stop)).await.unwrap();
    assert_eq!(ended.cause, Cause::Stopped(Stop::Fenced));
    assert_eq!(ended.signal, Some(Signal::SIGKILL as i32));
    gone(&ended).await;
}

#[tokio::test]
async fn a_killed_job_can_save_its_work() {
    let folder = tempfile::tempdir().unwrap();
    let ready = folder.path().join("ready");
    // The order of lines is exact only within one stream.
    let command = shell(&format!(
        "exec 2>&1; trap 'echo saved; exit 0' TERM; touch {}; while :; do sleep 0.01; done",
        ready.display()
    ));
    let stop = async {
        appears(&ready).await;
        Stop::Killed
    };
    let ended = within(run(&command, &[], None, stop)).await.unwrap();
    assert_eq!(ended.cause, Cause::Stopped(Stop::Killed));
    assert_eq!(ended.exit_code, 0);
    // The shell may also report that its `sleep` was terminated.
    assert!(text(&ended).ends_with("saved\n"));
}

#[tokio::test]
async fn a_job_has_ended_when_all_its_processes_have() {
    let command = shell("(sleep 0.3; setsid sh -c 'sleep 0.3; echo last' &) & echo first");
    let ended = within(Process::new(&command).run(pending())).await.unwrap();
    assert_eq!((text(&ended), &ended.left), ("first\nlast\n", &None));
}

#[tokio::test]
async fn an_idle_process_that_has_an_output_open_cuts_it() {
    let folder = tempfile::tempdir().unwrap();
    for (script, is_cut) in [("exec 3> out; sleep 600 &", true), ("exec 3< out; sleep 600 &", false)] {
        let command = Command { cwd: folder.path().to_str().map(Into::into), ..shell(script) };
        let process = Process::new(&command).writes_to(folder.path()).idle_max(Duration::from_millis(200));
        let ended = within(process.run(pending())).await.unwrap();
        assert_eq!((ended.exit_code, ended.left.is_some(), ended.is_cut), (0, true, is_cut), "{script}");
    }
}

#[tokio::test]
async fn processes_left_in_the_group_are_killed() {
    let ended = within(run_shell("sleep 600 & echo $!")).await;
    assert_eq!((ended.cause, ended.exit_code), (Cause::Exited, 0));
    gone(&ended).await;
}

/// Runs a script until its usage is as wanted, and returns the last usage and the result.
async fn run_until(script: &str, is_enough: fn(Duration, u64) -> bool) -> ((Duration, u64), Ended) {
    let (command, used, enough) = (shell(script), Mutex::new((Duration::ZERO, 0)), tokio::sync::Notify::new());
    let process = Process::new(&command).on_usage(|cpu, kib| {
        *used.lock().unwrap() = (cpu, kib);
        if is_enough(cpu, kib) {
            enough.notify_one();
        }
    });
    let stop = async {
        enough.notified().await;
        Stop::Killed
    };
    let ended = within(process.run(stop)).await.unwrap();
    (used.into_inner().unwrap(), ended)
}

#[tokio::test]
async fn cpu_and_memory_are_measured() {
    // In a process of its own, for which the shell waits.
    let script = "(i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done); exec sleep 600";
    let (used, _) = run_until(script, |cpu, kib| cpu > Duration::ZERO && kib > 100).await;
    assert!(used.0 > Duration::ZERO && used.1 > 100, "{used:?}");
    let ended = within(run_shell(&script.replace("exec sleep 600", "exit 0"))).await;
    assert!(ended.cpu > Duration::ZERO, "{ended:?}");
}

#[tokio::test]
async fn a_job_that_is_stopped_keeps_the_cpu_time_of_its_children() {
    let script = "sh -c 'i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done; sleep 600; true'; true";
    let (used, ended) = run_until(script, |cpu, _| cpu >= Duration::from_millis(30)).await;
    assert!(ended.cpu >= used.0, "{used:?} {ended:?}");
}

#[tokio::test]
async fn a_peak_of_memory_between_two_samples_counts() {
    let ended = within(run_shell("head -c 200000000 /dev/zero | tail >/dev/null")).await;
    assert!(ended.memory_peak_kib >= 195_000, "{ended:?}");
}

#[tokio::test]
async fn the_memory_of_all_processes_counts() {
    // Each `tail` keeps its whole input, as that has no line break.
    let script = "for i in 1 2; do head -c 40000000 /dev/zero | tail | sleep 600 & done; wait";
    let (_, ended) = run_until(script, |_, kib| kib > 70_000).await;
    assert!(ended.memory_peak_kib > 70_000, "{}", ended.memory_peak_kib);
}

#[tokio::test]
async fn a_program_that_does_not_exist_is_an_error() {
    let command = Command::new(["/nowhere/program"]);
    let error = within(run(&command, &[], None, pending())).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert!(!Path::new("/nowhere").exists());
}

#[tokio::test]
async fn dropping_the_future_kills_the_group() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pid");
    let command = shell(&format!("echo $$ > {0}.new; mv {0}.new {0}; exec sleep 600", file.display()));
    tokio::select! {
        _ = run(&command, &[], None, pending()) => panic!("it ended"),
        () = within(appears(&file)) => {}
    }
    let pid = std::fs::read_to_string(&file).unwrap();
    assert!(!Path::new("/proc").join(pid.trim()).exists());
}

/// Ways to leave the process group. `@` stands for a command that writes its id to a file and goes on running.
const ESCAPES: [&str; 4] = ["timeout 600 @ &", "setsid @ &", "(setsid @ > /dev/null 2>&1 &);", "(env -i setsid @ &);"];
/// This one leaves no sign of its job.
const HIDDEN: &str = "(env -i setsid @ > /dev/null 2>&1 &);";

/// A job that escapes so, creates `ready` in the folder, and goes on with `rest`.
fn escaping(escape: &str, folder: &Path, rest: &str) -> Command {
    // No `exec` follows the id: during one, the mark in the process's environment cannot be read.
    let escape = escape.replace('@', "sh -c 'trap \"\" TERM; echo $$ > pid; sleep 600; true'");
    let mut command = shell(&format!("{escape} until [ -s pid ]; do sleep 0.01; done; touch ready; {rest}"));
    command.cwd = Some(folder.display().to_string());
    command
}

fn escaped(folder: &Path) -> u32 {
    std::fs::read_to_string(folder.join("pid")).unwrap().trim().parse().unwrap()
}

/// Checks that the escaped process ends when the job is stopped, dropped, or ends by itself after `last`.
async fn check_escape(escape: &str, last: &str) {
    let [stopped, dropped, ended] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let stop = async {
        appears(&stopped.path().join("ready")).await;
        Stop::Lost
    };
    within(run(&escaping(escape, stopped.path(), "sleep 600"), &[], None, stop)).await.unwrap();
    let (command, ready) = (escaping(escape, dropped.path(), "sleep 600"), dropped.path().join("ready"));
    tokio::select! {
        _ = run(&command, &[], None, pending()) => panic!("it ended"),
        () = within(appears(&ready)) => {}
    }
    within(run(&escaping(escape, ended.path(), last), &[], None, pending())).await.unwrap();
    for folder in [stopped, dropped, ended] {
        ends(escaped(folder.path())).await;
    }
}

#[tokio::test]
async fn processes_that_leave_the_group_end_with_the_job() {
    for escape in ESCAPES {
        // Only after a job of this length are silent processes searched for.
        check_escape(escape, if escape.contains("null") { "sleep 1" } else { "true" }).await;
    }
}

/// Adoption affects the whole program, so the test runs again in one of its own. Returns whether this is that one.
fn is_adopting(test: &str) -> bool {
    if std::env::var_os("ADOPTING").is_some() {
        orphans::adopt_orphans().unwrap();
        return true;
    }
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    let output = again.arg(test).env("ADOPTING", "1").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    false
}

#[tokio::test]
async fn adopted_processes_end_with_even_a_short_job() {
    if is_adopting("adopted_processes_end_with_even_a_short_job") {
        for escape in ESCAPES.into_iter().chain([HIDDEN]) {
            check_escape(escape, "true").await;
        }
    }
}

#[tokio::test]
async fn the_end_of_a_job_spares_the_orphans_of_another() {
    if !is_adopting("the_end_of_a_job_spares_the_orphans_of_another") {
        return;
    }
    for escape in [ESCAPES[2], HIDDEN] {
        let [long, short] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let stop = async {
            appears(&long.path().join("ready")).await;
            run(&escaping(ESCAPES[3], short.path(), "true"), &[], None, pending()).await.unwrap();
            ends(escaped(short.path())).await;
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", escaped(long.path()))).unwrap();
            assert!(!stat.contains(") Z ") && !stat.contains(") T "), "{stat}");
            Stop::Killed
        };
        within(run(&escaping(escape, long.path(), "sleep 600"), &[], None, stop)).await.unwrap();
        ends(escaped(long.path())).await;
    }
}

#[tokio::test]
async fn pwd_has_no_dots_and_keeps_links_where_it_can() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().canonicalize().unwrap();
    std::fs::create_dir_all(root.join("real/deep")).unwrap();
    std::os::unix::fs::symlink("real/deep", root.join("link")).unwrap();
    for (given, expected) in [("link/..", "real"), ("./link/", "link")] {
        let argv = ["printenv", "PWD", "OLDPWD"].map(String::from).into();
        let command = Command { argv, env: Default::default(), cwd: Some(format!("{}/{given}", root.display())) };
        let ended = within(run(&command, &[], None, pending())).await.unwrap();
        assert_eq!(text(&ended), format!("{}/{expected}\n", root.display()));
    }
}

/// Suspends a job once it has written the ids of its processes to `pids`, and waits until they are stopped.
async fn suspend(suspension: &Suspension, directory: &Path) {
    appears(&directory.join("pids")).await;
    suspension.set(true);
    for pid in std::fs::read_to_string(directory.join("pids")).unwrap().split_whitespace() {
        // A shell that waits in `vfork` for its stopped child is in state D.
        while !matches!(family::stat(pid.parse().unwrap()).unwrap().state, 'T' | 'D') {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test]
async fn a_suspension_covers_other_sessions_and_does_not_count_as_wall_time() {
    let (directory, suspension) = (tempfile::tempdir().unwrap(), Suspension::default());
    let script = "setsid sh -c 'echo $PPID $$ > new; mv new pids; until test -e go; do sleep 0.05; done' & wait $!";
    let command = Command { cwd: Some(directory.path().display().to_string()), ..shell(script) };
    let process = Process::new(&command).wall_time(Duration::from_secs(100)).suspended_by(suspension.clone());
    let outage = async {
        within(suspend(&suspension, directory.path())).await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1_000)).await;
        tokio::time::resume();
        std::fs::write(directory.path().join("go"), "").unwrap();
        suspension.set(false);
    };
    let ended = tokio::join!(process.run(pending()), outage).0.unwrap();
    assert_eq!((ended.cause, ended.exit_code), (Cause::Exited, 0));
}

#[tokio::test]
async fn a_suspended_job_that_has_lost_its_lease_never_runs_again() {
    let (directory, suspension) = (tempfile::tempdir().unwrap(), Suspension::default());
    let script = "trap 'echo saved' TERM CONT; sleep 100 & echo $$ $! > new; mv new pids; wait";
    let command = Command { cwd: Some(directory.path().display().to_string()), ..shell(script) };
    let lost = async {
        suspend(&suspension, directory.path()).await;
        Stop::Lost
    };
    let ended = within(Process::new(&command).suspended_by(suspension.clone()).run(lost)).await.unwrap();
    assert_eq!((ended.cause, ended.exit_code, text(&ended)), (Cause::Stopped(Stop::Lost), 137, ""));
}

#[tokio::test]
async fn shells_with_job_control_and_launchers_that_stop_themselves_go_on_after_a_suspension() {
    let child = "sh -c 'echo $PPID $$ > new; mv new pids; until test -e go; do sleep 0.05; done'";
    for script in [format!("set -m; {child} & wait $!"), format!("{child}; kill -STOP $$")] {
        let (directory, suspension) = (tempfile::tempdir().unwrap(), Suspension::default());
        let command =
            Command { cwd: Some(directory.path().display().to_string()), ..Command::new(["bash", "-c", &script]) };
        let outage = async {
            suspend(&suspension, directory.path()).await;
            std::fs::write(directory.path().join("go"), "").unwrap();
            suspension.set(false);
        };
        let process = Process::new(&command).suspended_by(suspension.clone()).run(pending());
        let (ended, ()) = within(futures::future::join(process, outage)).await;
        assert_eq!(ended.unwrap().exit_code, 0, "{script}");
    }
}
