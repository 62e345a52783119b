//! The help of `moso submit`: a summary for `-h`, and all options under headings for `--help`.

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

const SUMMARY: &str = "\
Common options:
  -q, --queue QUEUE      Queue to submit to (default: $MOSO_QUEUE)
      --name NAME        Name by which other commands find the task
      --here             Run in your current directory and environment
      --array N|RANGE    Run N jobs, or one for each {index} in 1-100%10
      --parameters FILE  Run a job for each row of a table
      --input FILES      Run a job for each {input} file
      --output DIR       Keep each job's {output} file in this directory
      --stdout DIR/      Save what the jobs print
      --cores N, --memory SIZE, --wall-time TIME, --gpus N
                         What each job needs
      --wait             Wait until the task has ended

Example:
  moso submit -q CERN --here --array 1-100 -- ./simulate {index}

`moso submit --help` lists all options.";

const HEADINGS: [(&str, &str); 9] = [
    ("Basics", "queue name wait notify task-key json"),
    ("Directory and environment", "here no-here copy-script pass-limits cwd env send image"),
    ("Many jobs", "array parameters each-line seed events events-per-job"),
    ("Resources", "cores memory wall-time disk gpus resource tag uses"),
    ("Input files", "input watch files-per-job size-per-job time-per-job like events-per-file"),
    ("Outputs and steps", "output extra-output stdout stderr overwrite build merge merged merge-every"),
    ("Order and timing", "max-running after after-any not-before expires scouts priority"),
    ("Failures", "max-attempts retry-wait retry-on max-failed pause-on pause-after goal allow-overlap"),
    (
        "Accounting and other job types",
        "owner group share campaign processing-type label resource-type body-file body-type",
    ),
];

const OUTPUT: &str = "Directory for the jobs' outputs, such as ./out or s3://BUCKET/out. `{output}` in the command expands \
                      to the file that a job must write. The values text and json choose the format of this command's reply";

pub fn add_to(moso: Command) -> Command {
    // clap would add these later, when they can no longer be hidden or moved.
    let globals: Vec<_> = moso.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let (general, connection): (Vec<_>, Vec<_>) = globals.into_iter().partition(|arg| arg.get_help_heading().is_none());
    moso.mut_subcommand("submit", |submit| {
        let examples = submit.get_after_help().cloned().unwrap_or_default();
        with_headings(submit.args(general))
            .args(connection)
            .mut_arg("output", |arg| arg.help(OUTPUT).value_name("LOCATION").hide_default_value(true))
            .mut_args(|arg| arg.hide_short_help(true))
            .disable_help_flag(true)
            .arg(clap::Arg::new("help").short('h').long("help").action(clap::ArgAction::Help).hide(true))
            .after_help(SUMMARY)
            .after_long_help(examples)
    })
}

fn with_headings(mut submit: Command) -> Command {
    for (heading, options) in HEADINGS {
        for (order, option) in options.split(' ').enumerate() {
            let id = submit.get_arguments().find(|arg| arg.get_long() == Some(option)).map(|arg| arg.get_id().clone());
            submit =
                submit.mut_arg(id.expect("a test runs this"), |arg| arg.help_heading(heading).display_order(order));
        }
    }
    submit
}

/// Adds a tip to the error for a command that was not preceded by `--`.
pub fn with_tip(mut error: clap::Error) -> clap::Error {
    let takes_command = error.get(ContextKind::Usage).is_some_and(|usage| usage.to_string().contains("-- <COMMAND>"));
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg)
        && error.kind() == ErrorKind::UnknownArgument
        && takes_command
        && !word.starts_with('-')
    {
        let tip = StyledStr::from(format!("put -- between the options and the command: -- {}", word.escape_debug()));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(line: &str) -> String {
        with_tip(crate::cli::definition(|_| false).term_width(80).try_get_matches_from(line.split(' ')).unwrap_err())
            .to_string()
    }

    #[test]
    fn the_summary_fits_on_a_screen_and_every_option_has_a_heading() {
        let (short, long) = (printed("moso submit -h"), printed("moso submit --help"));
        assert!(short.lines().count() <= 24 && short.contains(SUMMARY), "{short}");
        assert!(
            SUMMARY
                .split_whitespace()
                .filter(|word| word.starts_with("--") && *word != "--help`")
                .all(|option| long.contains(option))
        );
        assert!(!long.contains("Options:"), "{long}");
        let examples = long.split("Examples:\n").nth(1).unwrap().replace("\\\n", "");
        assert!(examples.lines().all(|line| line.starts_with("  moso submit")), "{examples}");
        assert!(printed("moso submit -q Q ./job.sh").contains("-- ./job.sh"));
    }
}
