//! Groups the commands in `moso --help` by who needs them. clap has no headings for subcommands.

use clap::Command;

const GROUPS: &[(&str, &[&str])] = &[
    ("Getting started", &["up", "login", "logout", "context", "doctor", "completion"]),
    (
        "Users: submit and control jobs",
        &["submit", "schedule", "retry", "kill", "hold", "release", "move", "priority", "delete"],
    ),
    (
        "Users: monitor jobs and get results",
        &[
            "status", "top", "web", "queues", "tasks", "task", "jobs", "job", "logs", "explain", "wait", "watch",
            "notify", "data", "history",
        ],
    ),
    ("Sites: run workers", &["worker", "workers", "provision"]),
    ("Operators: set scheduling policy", &["queue", "shares", "share", "user", "limit", "timeouts", "rules"]),
    ("Operators: manage the cluster", &["cluster", "node", "settings", "backup", "ca", "token", "audit"]),
];

pub fn add_to(moso: Command) -> Command {
    let (header, literal) = (moso.get_styles().get_header(), moso.get_styles().get_literal());
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}{header:#}\n");
        for command in names.iter().filter_map(|name| moso.find_subcommand(name)) {
            let about = command.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{:12}{literal:#}{about}\n", command.get_name());
        }
    }
    template += "\nRun `moso help COMMAND` for a command's options and examples.\n";
    template += &format!("\n{header}Options:{header:#}\n{{options}}");
    moso.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Args;
    use clap::CommandFactory as _;

    #[test]
    fn the_help_lists_each_command_once_on_a_short_line() {
        let help = add_to(Args::command()).render_help().to_string();
        for command in Args::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let start = format!("  {} ", command.get_name());
            let lines: Vec<&str> = help.lines().filter(|line| line.starts_with(&start)).collect();
            assert!(matches!(lines[..], [line] if (20..=100).contains(&line.len())), "{start}: {lines:?}");
        }
        assert!(help.contains("--connect"), "{help}");
    }
}
