//! The worker's Unix account, and the umask that it uses for a job.

use moso_client::UnixAccount;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{User, geteuid};
use rustix::fs::Mode;
use rustix::process::umask;
use std::sync::{LazyLock, PoisonError, RwLock};

static OWN: LazyLock<UnixAccount> = LazyLock::new(UnixAccount::current);

/// Such as `the account moso-worker on node17`.
pub fn described() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let name = User::from_uid(geteuid()).ok().flatten().map_or_else(|| geteuid().to_string(), |user| user.name);
        format!("the account {name} on {}", rustix::system::uname().nodename().to_string_lossy())
    });
    &TEXT
}

/// A job's umask, if it differs from the worker's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Umask(Option<u32>);

impl Umask {
    pub fn of(submitter: Option<UnixAccount>) -> Umask {
        Umask(submitter.map(|submitter| submitter.umask_at(*OWN)).filter(|mask| *mask != OWN.umask))
    }

    /// Applies to the files and processes that `work` creates.
    pub fn around<T>(self, work: impl FnOnce() -> T) -> T {
        static SHARED: RwLock<()> = RwLock::new(());
        let Some(mask) = self.0 else {
            let _turn = SHARED.read().unwrap_or_else(PoisonError::into_inner);
            return work();
        };
        // This gives the thread a umask of its own. Some containers forbid it, and all jobs must then take turns.
        let _turn =
            unshare(CloneFlags::CLONE_FS).is_err().then(|| SHARED.write().unwrap_or_else(PoisonError::into_inner));
        let before = umask(Mode::from_raw_mode(mask));
        let result = work();
        umask(before);
        result
    }
}
