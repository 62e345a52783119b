//! The options of `moso submit` that make many jobs without input files.

use crate::cli::output::say;
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_actions::{Array, TaskOptions};
use moso_data::{Parameters, parameters, placeholders};
use std::path::PathBuf;

#[derive(Debug, Default, Args)]
pub struct ManyArgs {
    /// Run the command N times, or once for each index in a range such as 1-100:5,200. `{index}` in the command expands
    /// to the job's index: 0 to N-1, or a value from the range. A suffix such as %20 sets --max-running. With
    /// --each-line or --parameters, a range selects rows, counted from 0.
    #[arg(long, visible_alias = "count", value_name = "N|RANGE")]
    array: Option<Array>,
    /// Run the command once for each non-blank line of a file; `-` reads standard input. `{line}` expands to the line
    /// as a single argument; use `sh -c {line}` to run it as a command.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["input", "events_per_job", "body_file"])]
    each_line: Option<PathBuf>,
    /// Run the command once for each row of a CSV file, or each object of a JSON file. `{NAME}` stands for the value in
    /// the column NAME.
    #[arg(long, visible_alias = "params", value_name = "FILE", conflicts_with_all = ["each_line", "input", "events_per_job", "body_file"])]
    parameters: Option<PathBuf>,
}

impl ManyArgs {
    /// Warns if the command seems to ignore its parameters. Its script may still read their variables.
    pub fn add_to(self, options: &mut TaskOptions) -> Result<()> {
        options.array = self.array;
        let table = match (self.each_line, self.parameters) {
            (Some(file), _) => Parameters::read_lines(&file)?,
            (_, Some(file)) => Parameters::read(&file)?,
            (None, None) => return Ok(()),
        };
        let noun = if options.array.is_some() { "row" } else { "job" };
        let (row, jobs) = (table.row(0), text::counted(table.len() as u64, noun));
        let words: Vec<String> = table.names().iter().map(|name| format!("{{{name}}}")).collect();
        say(format!("{jobs} with {}", words.join(", ")));
        let is_used = |words: &[String]| placeholders::uses_parameters(words, &row);
        let is_unused =
            !is_used(&options.argv) && !options.cwd.as_ref().is_some_and(|cwd| is_used(&["cd".into(), cwd.clone()]));
        if is_unused && options.argv.iter().any(|word| word.contains("{}")) {
            say(format!("{{}} is not a placeholder, and is passed as it is: did you mean {}?", words[0]));
        } else if is_unused && !options.argv.iter().any(|word| word.contains("MOSO_PARAM_") || word.starts_with('{')) {
            say(format!(
                "the command has no parameter placeholder; make sure that it reads environment variables such as ${}",
                parameters::variable(&row, 0)
            ));
        }
        options.parameters = Some(table);
        Ok(())
    }
}
