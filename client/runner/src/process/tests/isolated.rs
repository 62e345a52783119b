//! Processes in a sandbox.

use super::*;
use crate::sandbox::Sandboxes;
use moso_needs::needs;
use tempfile::TempDir;

/// Waits until the runner has noticed the command's exit, and the test has created the file `go`.
const AFTER_COMMAND: &str = "until test -e go && grep -q stopped /proc/1/status; do sleep 0.01; done";

fn sandbox() -> (Sandbox<'static>, TempDir) {
    static SHARED: LazyLock<Sandboxes> = LazyLock::new(|| Sandboxes::new("bwrap".into(), Default::default()).unwrap());
    let directory = tempfile::tempdir().unwrap();
    (SHARED.create(SHARED.view_of("ann"), directory.path()).unwrap(), directory)
}

/// Runs a script whose working directory is for outputs. Creates `go` there once the script itself has exited.
async fn run_with_background(script: &str) -> Ended {
    let ((sandbox, _directory), command) = (sandbox(), shell(script));
    let process = Process::new(&command).sandbox(Some(&sandbox)).writes_to(&sandbox.scratch);
    let process = process.on_wait(|_| std::fs::write(sandbox.scratch.join("go"), "").unwrap());
    within(process.run(pending())).await.unwrap()
}

#[needs(bubblewrap)]
#[tokio::test]
async fn a_background_writer_that_fails_cuts_the_output() {
    for (end, code) in [("exit 7", Some(7)), ("kill -KILL $$", Some(137)), ("exit 0", None), ("kill $$", None)] {
        let ended = run_with_background(&format!("exec > out; sh -c '{AFTER_COMMAND}; {end}' &")).await;
        assert_eq!((ended.exit_code, ended.is_cut), (0, code.is_some()), "{end}: {ended:?}");
        match code {
            Some(code) => assert!(ended.left.unwrap().contains(&format!("failed with exit code {code}"))),
            None => assert_eq!(ended.left, None),
        }
    }
}

#[needs(bubblewrap)]
#[tokio::test]
async fn background_processes_are_reaped_without_losing_a_failure() {
    for (first, second) in [(7, 0), (0, 7)] {
        let follower = format!("while kill -0 $first; do sleep 0.01; done; exit {second}");
        let script = format!("exec > out; ({AFTER_COMMAND}; exit {first}) & first=$!; ({follower}) &");
        let ended = run_with_background(&script).await;
        assert!(ended.is_cut && ended.left.unwrap().contains("exit code 7"), "{script}");
    }
}

#[needs(bubblewrap)]
#[tokio::test]
async fn an_isolated_job_is_suspended_and_resumed() {
    let ((sandbox, _directory), suspension) = (sandbox(), Suspension::default());
    let command = shell("mkfifo input; exec 3<> input; : > ready; read word <&3; echo $word");
    let outage = async {
        appears(&sandbox.scratch.join("ready")).await;
        // The job does not know the ID that it has outside its sandbox.
        let is_job =
            |pid: &i32| Path::new(&format!("/proc/{pid}/cwd/input")).exists() && family::children(*pid).is_empty();
        let pid = family::with_descendants(vec![std::process::id() as i32]).into_iter().find(is_job).unwrap();
        suspension.set(true);
        while family::stat(pid).unwrap().state != 'T' {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        std::fs::write(sandbox.scratch.join("input"), "resumed\n").unwrap();
        suspension.set(false);
    };
    let process = Process::new(&command).sandbox(Some(&sandbox)).suspended_by(suspension.clone());
    let ended = within(futures::future::join(process.run(pending()), outage)).await.0.unwrap();
    assert_eq!((ended.exit_code, text(&ended)), (0, "resumed\n"));
}

#[needs(bubblewrap)]
#[tokio::test]
async fn the_memory_limit_covers_an_isolated_command_and_its_background_processes() {
    let (memory, guard) = (memory::Memory::new(0, None), Guard::start().unwrap());
    for end in ["", "&"] {
        let (sandbox, _directory) = sandbox();
        // `tail` keeps its whole input, as that has no line break.
        let command = shell(&format!("head -c 40000000 /dev/zero | tail | sleep 600 {end}"));
        let process = Process::new(&command).sandbox(Some(&sandbox)).memory(memory.watch(20, &guard));
        assert_eq!(within(process.run(pending())).await.unwrap().cause, Cause::Memory(Excess::Own(20)), "{end}");
    }
}
