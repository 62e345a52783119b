//! Tasks and threads whose failure ends the process.

use super::failure_of;

/// Runs a task that never ends by itself. If it returns or panics, the process ends. It may be cancelled.
pub async fn essential(name: &'static str, task: impl Future<Output = ()>) {
    essential_until(name, task, || false).await;
}

/// Like [`essential`], for a task that may return once `may_end` is true.
pub async fn essential_until(name: &'static str, task: impl Future<Output = ()>, may_end: impl FnOnce() -> bool) {
    if let Some(failure) = failure_of(task, may_end).await {
        end_process(name, &failure);
    }
}

/// Ends the process if the thread that holds this guard panics.
pub struct EssentialThread(pub &'static str);

impl Drop for EssentialThread {
    fn drop(&mut self) {
        if std::thread::panicking() {
            end_process(self.0, "panicked");
        }
    }
}

/// Aborts, because a clean shutdown may wait for the task that has failed.
fn end_process(name: &str, failure: &str) -> ! {
    // The lock keeps other threads from logging after this line.
    let _stderr = std::io::stderr().lock();
    tracing::error!("the node is exiting because its essential task {name:?} {failure}");
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::resource::{Resource, setrlimit};
    use std::process::Command;

    /// Tells a copy of the test's process how its task ends.
    const CASE: &str = "MOSO_TEST_ESSENTIAL";

    async fn run(case: &str) {
        setrlimit(Resource::RLIMIT_CORE, 0, 0).unwrap();
        tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
        match case {
            "returns" => essential("hints", async {}).await,
            "panics" => essential_until("hints", async { panic!("two\nlines") }, || true).await,
            "stops" => essential_until("hints", async {}, || true).await,
            _ => {
                let _guard = EssentialThread("flusher");
                panic!("in a thread");
            }
        }
    }

    #[tokio::test]
    async fn a_failure_ends_the_process_and_is_named_in_the_last_line() {
        if let Ok(case) = std::env::var(CASE) {
            return run(&case).await;
        }
        for (case, last_words) in [
            ("returns", Some(r#""hints" returned unexpectedly"#)),
            ("panics", Some(r#""hints" panicked with "two\nlines""#)),
            ("thread", Some(r#""flusher" panicked"#)),
            ("stops", None),
        ] {
            let mut copy = Command::new(std::env::current_exe().unwrap());
            let ended = copy.args(["--nocapture", "a_failure_ends_the_process"]).env(CASE, case).output().unwrap();
            let log = String::from_utf8_lossy(&ended.stderr);
            match last_words {
                Some(words) => assert!(ended.status.code().is_none() && log.trim_end().ends_with(words), "{ended:?}"),
                None => assert!(ended.status.success() && log.is_empty(), "{ended:?}"),
            }
        }
    }
}
