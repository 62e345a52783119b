//! Ends a node when the program that started it is killed, which cannot do so itself.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

/// Waits for the end of its input, stops its process group, and kills that if the node `$1` is still there after 30 s.
const SCRIPT: &str = r#"trap '' HUP INT TERM
read -r line
kill -s TERM 0; kill -s CONT 0
seconds=0
while [ $seconds -lt 30 ] && kill -0 "$1"; do sleep 1; seconds=$((seconds + 1)); done
kill -s KILL 0"#;

/// A shell in a node's process group. As a member, it keeps the group's id from being reused.
pub(super) struct Watchdog(Child);

impl Watchdog {
    /// `node` leads a process group, and has not been reaped.
    pub fn start(node: u32) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, "moso-watchdog", &node.to_string()]).process_group(node as i32);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Watchdog)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;

    #[test]
    fn a_node_is_stopped_when_its_program_ends() {
        let mut node = Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        let mut watchdog = Watchdog::start(node.id()).unwrap();
        // The kernel does the same for a program that is killed.
        drop(watchdog.0.stdin.take());
        assert_eq!(node.wait().unwrap().signal(), Some(15));
        watchdog.0.wait().unwrap();
    }
}
