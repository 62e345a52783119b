//! What a command takes along from its submitter's shell, besides variables.

use serde::{Deserialize, Serialize};

/// The Unix account that has submitted a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnixAccount {
    /// Its effective user ID.
    pub uid: u32,
    /// Its umask.
    pub umask: u32,
}

impl UnixAccount {
    /// The account of this process.
    pub fn current() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let listed = status.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("Umask:")?.trim(), 8).ok());
        UnixAccount { uid: rustix::process::geteuid().as_raw(), umask: listed.unwrap_or_else(umask_by_setting) }
    }

    /// The umask of this account's jobs on a worker. Under another account, a strict umask would lock the submitter out of
    /// their own results, so only what it allows the group is taken over.
    pub fn umask_at(self, worker: UnixAccount) -> u32 {
        if self.uid == worker.uid { self.umask & 0o777 } else { worker.umask & (self.umask | 0o707) }
    }
}

/// A file that another thread creates meanwhile is too private, but never too open.
#[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
fn umask_by_setting() -> u32 {
    let own = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    rustix::process::umask(own);
    own.as_raw_mode().into()
}

/// The script that a command runs, as it was at the submission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Script {
    /// The position of its path in the command.
    pub position: usize,
    /// Stands for its content.
    pub digest: u64,
    /// Its content, compressed with gzip and encoded as Base64, unless it is too large for a body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_account_takes_over_only_the_permissions_of_the_group() {
        let at = |uid, umask| UnixAccount { uid, umask }.umask_at(UnixAccount { uid: 1, umask: 0o022 });
        assert_eq!([at(1, 0o077), at(1, 0), at(2, 0o077), at(2, 0o007), at(2, 0)], [0o077, 0, 0o022, 0o002, 0o002]);
    }
}
