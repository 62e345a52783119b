//! The examples at the end of each command's help.

use clap::Command;

/// Each begins with the name of its command.
const EXAMPLES: &[&str] = &[
    "up",
    "login moso1.example",
    "logout",
    "context use prod",
    "node --config node.toml",
    "queue create CERN",
    "queue pause CERN --for 2h --reason cooling",
    "queues",
    "share set Analysis 30",
    "shares",
    "user anna",
    "user offboard anna --dry-run",
    "user set anna max_running=100",
    "limit set licence:geant4 10",
    "timeouts set activated 12h --action close",
    "rules",
    "settings set archive_days 7",
    "submit --queue CERN --here --name sim --count 100 --wait -- ./simulate {index}",
    "submit --queue CERN --input data --output file:/out --send fit.py -- python3 fit.py {input} {output}",
    "submit --queue CERN --here --parameters scan.csv --stdout logs/ -- ./fit --mass {mass} {sample}",
    "submit --queue CERN --each-line commands.txt -- sh -c {line}",
    "schedule create nightly --cron @daily --time-zone Europe/Zurich --queue CERN -- /opt/report",
    "schedule show nightly",
    "schedule pause nightly",
    "worker --queue CERN --slots 8",
    "workers --queue CERN",
    "workers drain node17",
    "provision slurm --queue HPC --max-workers 50 --time 4h --cores 32 --gpus 4 -- --partition=gpu",
    "provision condor --queue HPC --time 4h --cores 8 --dry-run",
    "status --owner anna",
    "top --every 5s",
    "wait sim",
    "wait last",
    "task sim",
    "task change last --memory 8G",
    "task change sim --rank 1",
    "tasks --owner anna --state running",
    "tasks --name sim",
    "job last",
    "job sim:3",
    "logs last --attempt 1",
    "logs sim:3 -n 20",
    "jobs --task sim --state failed",
    "jobs --queue app --kind invoice --by-failure",
    "explain sim",
    "notify sim anna@example.org",
    "watch --tasks --since 2h",
    "kill sim",
    "kill --queue CERN --state ready --dry-run",
    "hold sim --reason calibration",
    "release sim",
    "release --now --task fit",
    "move sim --to BNL",
    "retry sim",
    "retry sim --memory 8G",
    "retry sim --send fit.py",
    "retry --queue app --kind invoice --state failed",
    "priority 500 sim",
    "delete --queue app --state failed --before 1d --dry-run",
    "cluster",
    "cluster drain 3",
    "doctor",
    "history --by day,queue --since 30d",
    "history --by error --where state=failed --csv",
    "data ls sim --state failed",
    "data get sim results",
    "web",
    "backup create /backups/monday",
    "audit --since 2h --user anna",
    "ca init certificates --cluster prod",
    "token create --ca-dir certificates --user anna --file anna.token",
    "completion bash",
];

fn of(name: &str) -> impl Iterator<Item = &'static str> {
    EXAMPLES.iter().copied().filter(move |line| line.split(' ').next() == Some(name))
}

/// Continues a long example on further lines, because it could not be pasted if clap wrapped it.
fn folded(example: &str) -> String {
    let mut parts = example.split(" --");
    let mut text = format!("\n  moso {}", parts.next().unwrap_or_default());
    for part in parts {
        let width = text.rsplit('\n').next().map_or(0, str::len);
        text.extend([if width + part.len() > 73 { " \\\n      --" } else { " --" }, part]);
    }
    text
}

pub fn add_to(moso: Command) -> Command {
    moso.mut_subcommands(|command| {
        let lines: String = of(command.get_name()).map(folded).collect();
        if lines.is_empty() { command } else { command.after_help(format!("Examples:{lines}")) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Args;
    use clap::CommandFactory as _;

    #[test]
    fn the_commands_and_options_in_the_guides_exist() {
        let mut moso = Args::command();
        moso.build();
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let pages = root.join("client/docs").read_dir().unwrap().map(|entry| entry.unwrap().path());
        let guides: Vec<_> =
            pages.chain([root.join("README.md")]).map(|page| std::fs::read_to_string(page).unwrap()).collect();
        // The three backticks around a block also leave its code at an odd position.
        let code = guides.iter().flat_map(|guide| guide.split('`').skip(1).step_by(2));
        let code = code.filter(|code| !code.starts_with("text\n")).flat_map(str::lines);
        let lines: Vec<&str> = code.filter_map(|code| code.strip_prefix("moso ")).collect();
        for line in &lines {
            let words: Vec<&str> = line.split_whitespace().take_while(|word| !["--", "#"].contains(word)).collect();
            let command = moso.find_subcommand(words[0]).unwrap_or_else(|| panic!("moso {line}"));
            let command = words.get(1).and_then(|word| command.find_subcommand(word)).unwrap_or(command);
            for option in words.iter().filter_map(|word| word.strip_prefix("--")) {
                let is_it =
                    |arg: &clap::Arg| arg.get_long_and_visible_aliases().is_some_and(|all| all.contains(&option));
                assert!(command.get_arguments().any(is_it), "--{option} in moso {line}");
            }
        }
        assert!(lines.len() > 100, "{lines:?}");
    }

    #[test]
    fn each_command_has_an_example_that_is_accepted() {
        for command in Args::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            assert!(of(command.get_name()).count() > 0, "{}", command.get_name());
        }
        // A node reads its own command line.
        for line in EXAMPLES.iter().filter(|line| !line.starts_with("node ")) {
            let parsed = Args::command().try_get_matches_from(["moso"].into_iter().chain(line.split(' ')));
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }
}
