//! Puts the names of a job's files into its command.

use super::Input;
use super::target::{expand, names};
use moso_client::Command;

const SHELLS: [&str; 5] = ["sh", "bash", "dash", "zsh", "ksh"];

/// Fills in `{inputs}`, `{input}`, `{output}`, `{index}`, `{name}` and `{stem}`. An argument `{inputs}` becomes one for each file.
/// In the script of a shell, names are separated by spaces, elsewhere by commas.
pub fn fill(command: &mut Command, inputs: &[Input], output: Option<&str>, index: u32) {
    let argv = std::mem::take(&mut command.argv);
    let shell = argv.first().is_some_and(|program| SHELLS.contains(&program.rsplit('/').next().unwrap_or_default()));
    for (at, argument) in argv.iter().enumerate() {
        if argument == "{inputs}" && !inputs.is_empty() {
            command.argv.extend(inputs.iter().map(|input| input.path.clone()));
            continue;
        }
        let is_script = shell && at >= 2 && argv[at - 1].starts_with('-') && argv[at - 1].ends_with('c');
        let mut variables = Vec::new();
        let mut name = |path: &str, variable: String| match is_script && !is_plain(path) {
            // The shell would read an unusual name as part of the script.
            true => {
                let word = format!("\"${variable}\"");
                variables.push((variable, path.to_owned()));
                word
            }
            false => path.to_owned(),
        };
        let all: Vec<String> =
            (0..).zip(inputs).map(|(at, input)| name(&input.path, format!("MOSO_INPUT_{at}"))).collect();
        let output = output.map(|path| name(path, "MOSO_OUTPUT".to_owned()));
        let (first, stem) = names(inputs);
        let [first, stem] = [(first, "MOSO_NAME"), (stem, "MOSO_STEM")]
            .map(|(text, variable)| (!text.is_empty()).then(|| name(text, variable.to_owned())));
        let filled = expand(argument, |word| match word {
            "inputs" if !all.is_empty() => Some(all.join(if is_script { " " } else { "," })),
            "input" => all.first().cloned(),
            "output" => output.clone(),
            "index" => Some(index.to_string()),
            "name" => first.clone(),
            "stem" => stem.clone(),
            _ => None,
        });
        if filled != *argument {
            command.env.extend(variables);
        }
        command.argv.push(filled);
    }
}

/// Whether a shell takes this for a single word, in whatever quotes it stands.
fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_alphanumeric() || "/._-+=@%:,".contains(c)) && !text.starts_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(argv: &[&str], paths: &[&str]) -> Command {
        let inputs: Vec<Input> = paths.iter().map(|path| Input { path: (*path).into(), bytes: 0 }).collect();
        let mut command = Command::new(argv.to_vec());
        fill(&mut command, &inputs, Some("/out/a.root"), 3);
        command
    }

    #[test]
    fn files_become_arguments() {
        let command = filled(&["reco", "{inputs}", "-o", "{output}", "--in={inputs}", "{x}"], &["/d/a b.root", "/d/c"]);
        assert_eq!(command.argv, ["reco", "/d/a b.root", "/d/c", "-o", "/out/a.root", "--in=/d/a b.root,/d/c", "{x}"]);
        assert_eq!(filled(&["gen", "{inputs}", "{index}"], &[]).argv, ["gen", "{inputs}", "3"]);
    }

    #[test]
    fn a_script_never_runs_a_files_name() {
        let script = "cat {inputs} > {output}; echo {stem}";
        let plain = filled(&["/bin/bash", "-ec", script], &["/d/a.x", "/d/b"]);
        assert_eq!(plain.argv[2], "cat /d/a.x /d/b > /out/a.root; echo a");
        let odd = filled(&["sh", "-c", script], &["/d/$(id) '.x", "/d/b"]);
        assert_eq!(odd.argv[2], "cat \"$MOSO_INPUT_0\" /d/b > /out/a.root; echo \"$MOSO_STEM\"");
        assert_eq!((&odd.env["MOSO_INPUT_0"][..], &odd.env["MOSO_STEM"][..]), ("/d/$(id) '.x", "$(id) '"));
    }
}
