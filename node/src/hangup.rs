//! SIGHUP has two meanings: an operator or a service manager asks to read files again, or the terminal was closed.
//!
//! Programs listen for the first themselves. This module keeps the signal from ending the process, and turns the second
//! into SIGTERM, so that no program runs on unseen. Under `nohup` a program has no terminal, and `disown` withholds
//! the signal, so it continues in both cases.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// How often to look for the terminal.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A shell may pass the signal on before or after its terminal is gone, but within this time.
const TOGETHER: Duration = Duration::from_secs(5);

static IS_CLOSED: AtomicBool = AtomicBool::new(false);

/// From now on, SIGHUP does not end this process, unless its terminal is closed.
///
/// # Errors
/// If no thread can be started.
pub fn survive() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // The handler stays in place even without a listener.
    let mut hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
    if !has_terminal() {
        return Ok(());
    }
    let watch = async move {
        let (mut signalled, mut lost) = (None, None);
        while !is_closing(signalled, lost) {
            if tokio::time::timeout(LOOK_EVERY, hangups.recv()).await.is_ok() {
                signalled = Some(Instant::now());
            }
            lost = lost.or_else(|| (!has_terminal()).then(Instant::now));
        }
        IS_CLOSED.store(true, Ordering::SeqCst);
        // A process may always signal itself.
        let _ = kill(Pid::this(), Signal::SIGTERM);
    };
    std::thread::Builder::new().name("terminal".into()).spawn(move || runtime.block_on(watch)).map(drop)
}

/// Whether the SIGTERM that has just come stands for a closed terminal. True only once.
pub fn was_terminal_closed() -> bool {
    IS_CLOSED.swap(false, Ordering::SeqCst)
}

/// A terminal that was closed no longer counts as one.
fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

fn is_closing(signalled: Option<Instant>, lost: Option<Instant>) -> bool {
    signalled.zip(lost).is_some_and(|(one, other)| one.max(other) - one.min(other) <= TOGETHER)
}
