//! Keeps names that hold a command, such as `a[$(id)]`, from scripts that may evaluate them.
//!
//! Quotes do not help there: a shell runs such a value wherever it expects a number or the name of a variable. Those
//! places cannot all be found, so the whole script must be without the means for them. Its own quotes are ignored,
//! which errs on the safe side and covers the scripts within it.

use super::language::{Language, runs_commands};
use super::shell::{self, SHELLS, is_one_of, is_prefix};

/// What evaluates its arguments in bash, ksh or zsh, or hands them to something that does.
const COMMANDS: &str = "alias bind builtin compgen complete declare emulate enable eval fc float getopts integer let \
    local mapfile nameref parallel print read readarray readonly repeat source ssh su test trap typeset ulimit unset \
    vared watch xargs";
/// These do so too, but are harmless with a number or without an argument.
const COUNTING: [&str; 6] = ["break", "continue", "exit", "return", "shift", "wait"];
/// Variables whose values a shell evaluates.
const VARIABLES: &str = "BASH_ENV BASHPID COLUMNS ENV HISTCMD HISTSIZE LINENO LINES MAILCHECK OPTIND PROMPT_COMMAND \
    PS4 RANDOM SECONDS SHLVL SRANDOM TMOUT";

/// Whether a name has a substitution.
pub fn holds_command(name: &str) -> bool {
    ["`", "$(", "${", "$[", "$\\", "<(", ">("].iter().any(|start| name.contains(start))
}

/// Whether a command has a shell or an interpreter that may evaluate a name, wherever in the command that stands.
pub fn may_evaluate(argv: &[&str]) -> bool {
    let scripts = shell::scripts(argv);
    // A script in a file cannot be seen.
    argv.iter().filter(|word| is_one_of(&SHELLS, word)).count() > scripts.len()
        || scripts.iter().filter_map(|&at| argv.get(at)).any(|script| !is_simple(script))
        || (0..argv.len()).any(|at| Language::of_text(&argv[..at], argv[at]).is_some() && runs_commands(argv[at]))
}

/// Whether a script has only plain commands, variables, pipes and redirections.
fn is_simple(script: &str) -> bool {
    let script = script.replace("\\\n", "").replace(['\'', '"', '\\'], "");
    let after = |start: &'static str| script.split(start).skip(1);
    let is_variable = |rest: &str| rest.trim_start_matches(is_in_variable).starts_with('}');
    let is_descriptor = |rest: &str| rest.trim_start().starts_with(|c: char| c.is_ascii_digit() || c == '-');
    !["((", "[", "=("].iter().any(|syntax| script.contains(syntax))
        && !runs_commands(&script.replace('`', ""))
        && after("${").all(is_variable)
        && after(">&").all(is_descriptor)
        && script.split([';', '&', '|', '\n', '(', ')', '`']).all(is_plain_command)
}

pub fn is_in_variable(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn is_plain_command(command: &str) -> bool {
    let words: Vec<&str> = command.split(|c: char| c.is_whitespace() || "<>".contains(c)).collect();
    let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
    let is_listed = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    let is_plain_word = |at: usize| {
        let (word, next) = (words[at].rsplit('/').next().unwrap_or_default(), words.get(at + 1).unwrap_or(&""));
        match word {
            "printf" => !next.starts_with(['-', '$', '{']) && command.split('%').skip(1).all(|to| to.starts_with('s')),
            "export" => !next.starts_with('-'),
            _ if COUNTING.contains(&word) => next.chars().all(|c| c.is_ascii_digit()),
            _ if SHELLS.contains(&word) => {
                shell::scripts(&words[at..]).iter().any(|at_script| at + at_script < words.len())
            }
            // A file in some folder may well be called `test`.
            _ if word != words[at] => !["ssh", "su", "xargs"].contains(&word),
            _ => !is_listed(COMMANDS, word) && !is_listed(VARIABLES, word.split(['=', '+']).next().unwrap_or_default()),
        }
    };
    // A variable may name any command.
    let program = words.iter().find(|word| !is_prefix(word));
    let is_known = |program: &&str| *program != "." && (!program.starts_with('$') || program.contains('/'));
    program.is_none_or(is_known) && (0..words.len()).all(is_plain_word)
}
