//! Checks that the workers and the pages run, if they are enabled.

use super::report::Report;
use tokio::process::Command;

/// Has a link for each unit that starts at boot.
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants";

pub async fn check(report: &mut Report) {
    let links = std::fs::read_dir(ENABLED).into_iter().flatten().flatten();
    let mut units: Vec<String> = links.filter_map(|link| link.file_name().into_string().ok()).collect();
    units.retain(|unit| unit.starts_with("moso-worker@") || unit == "moso-web.service");
    units.sort();
    for unit in units {
        let Ok(answer) = Command::new("systemctl").args(["is-active", &unit]).output().await else { return };
        match String::from_utf8_lossy(&answer.stdout).trim() {
            "active" => report.ok(format!("{unit} is running.")),
            // Systemd itself does not run, as in a container.
            "" => {}
            state => report.problem(
                format!("{unit} is enabled but not running (state: {state})."),
                format!("Check `journalctl -u {unit}` for the cause, then start it with `systemctl restart`."),
            ),
        }
    }
}
