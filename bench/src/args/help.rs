//! Lists the operators' commands in `--help` apart from the developers'. clap has no headings for subcommands.

use clap::Command;

const FOR_OPERATORS: [&str; 8] = ["capacity", "lifecycle", "latency", "running", "replay", "panda", "merge", "cleanup"];

pub fn grouped(bench: Command) -> Command {
    let listed = |commands: Vec<&Command>| {
        let entries = commands.into_iter().zip(0_usize..).map(|(command, at)| command.clone().display_order(at));
        let list = Command::new("list").disable_help_subcommand(true).subcommands(entries);
        // The first line keeps clap from trimming the indentation.
        list.help_template(":\n{subcommands}").render_help().ansi().to_string()
    };
    let operators = listed(FOR_OPERATORS.iter().filter_map(|name| bench.find_subcommand(name)).collect());
    let developers = listed(bench.get_subcommands().filter(|one| !FOR_OPERATORS.contains(&one.get_name())).collect());
    let header = bench.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{header}Commands for operators{header:#}{operators}\n\
         {header}Commands for moso's developers{header:#}{developers}\n{header}Options{header:#}:\n{{options}}"
    );
    bench.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, parse};
    use clap::CommandFactory as _;

    #[test]
    fn the_help_lists_the_commands_for_operators_first() {
        let help = parse("--help").expect_err("only the help").to_string();
        let (operators, developers) = help.split_once("for moso's developers:").expect("two groups");
        for command in Cli::command().get_subcommands() {
            let (line, is_first) =
                (format!("\n  {} ", command.get_name()), FOR_OPERATORS.contains(&command.get_name()));
            assert_eq!(operators.contains(&line), is_first, "{line}: {help}");
            assert_eq!(developers.contains(&line), !is_first && !command.is_hide_set(), "{line}: {help}");
        }
    }
}
