//! Some of these tests run real shells.

use super::*;
use proptest::test_runner::{Config, RngSeed};
use std::process::Command;

fn filled(argv: &[&str], paths: &[&str]) -> Result<Vec<String>> {
    let inputs: Vec<Input> = paths.iter().map(|path| Input::new(*path, 0)).collect();
    fill(&argv.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>(), &inputs, Some("/out/a.root"), 3)
}

/// What the command prints for these files. Fails if it creates any file.
fn printed(argv: &[&str], paths: &[&str]) -> String {
    let (argv, folder) = (filled(argv, paths).unwrap(), tempfile::tempdir().unwrap());
    let output = Command::new(&argv[0]).args(&argv[1..]).current_dir(&folder).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{argv:?}: {output:?}");
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0, "{argv:?}");
    String::from_utf8(output.stdout).unwrap()
}

const SHELLS: [&[&str]; 7] = [
    &["sh", "-c"],
    &["timeout", "60", "sh", "-c"],
    &["env", "-i", "LC_ALL=C", "/bin/bash", "-c"],
    &["nice", "bash", "-c", "-e"],
    &["bash", "--norc", "-euo", "pipefail", "-c", "--"],
    &["bash", "-c", "-O", "extglob"],
    &["env", "dash", "-ec"],
];

/// Scripts that print the first file's path.
const SCRIPTS: [&str; 15] = [
    "printf %s {input}",
    "printf %s \"{input}\"",
    "printf %s '{input}'",
    "printf %s \"$(printf %s {input})\"",
    "printf %s \"`printf %s {input}`\"",
    "x={input}; printf %s \"$x\"",
    "# don't worry\nprintf %s {input}",
    ": <<'END'\nit's here\nEND\nprintf %s {input}",
    ": \\' \"'\" '\"' $((1 << 2)); (printf %s {input})",
    "true; sh -ec 'printf %s {input}'",
    "nice sh -c 'printf %s \"{input}\"'",
    "sh <<'END'\n: '\nx\n'; printf %s {input}\nEND",
    "printf %s {input}; echo true | sh",
    "printf %s \"$(case x in y) ;; x) printf %s {input};; esac)\"",
    "for x in {inputs}; do printf %s \"$x\"; done",
];

#[test]
fn files_become_arguments() {
    let argv = filled(&["reco", "{inputs}", "-o", "{output}", "--in={inputs}", "{x}"], &["/d/a $b.root", "/d/c"]);
    assert_eq!(argv.unwrap(), ["reco", "/d/a $b.root", "/d/c", "-o", "/out/a.root", "--in=/d/a $b.root,/d/c", "{x}"]);
    assert_eq!(filled(&["gen", "{inputs}", "{index}"], &[]).unwrap(), ["gen", "{inputs}", "3"]);
    assert_eq!(filled(&["sh", "run.sh", "-c", "{input}"], &["/d/$x"]).unwrap()[3], "/d/$x");
}

#[test]
fn ordinary_names_are_written_into_a_script() {
    let argv =
        filled(&["nice", "/bin/bash", "-ec", "cat {inputs} > {output}; echo {stem} ${name}"], &["/d/a.x", "/d/b"]);
    assert_eq!(argv.unwrap()[3], "cat /d/a.x /d/b > /out/a.root; echo a ${name}");
}

#[test]
fn a_name_stays_text_under_every_shell_and_quoting() {
    let name = "/d/a$(touch RAN) `touch RAN`; 'x' \"y\" \\ * [1] {input} ü.txt";
    for (shell, script) in SHELLS.iter().flat_map(|shell| SCRIPTS.map(|script| (shell, script))) {
        assert_eq!(printed(&[*shell, &[script]].concat(), &[name]), name, "{shell:?} {script}");
    }
    assert_eq!(printed(&["nice", "sh", "-c", "printf '<%s>' {inputs}"], &["/a b", "/c"]), "</a b></c>");
    assert_eq!(printed(&["sh", "-c", "echo \"reads {name} now\""], &["/it's"]), "reads it's now\n");
}

#[test]
fn a_name_that_another_program_could_run_is_refused() {
    for argv in [
        &["python3", "-c", "print(open('{input}').read())"][..],
        &["su", "me", "-c", "cat {input}"],
        &["flock", "lock", "-c", "cat<{input}"],
        &["fish", "-c", "cat {input}"],
        &["ssh", "host", "cat", "{inputs}"],
        &["ssh", "host", "sh", "-c", "cat {input}"],
        &["sh", "-c", "bash -c \"cat {input}\""],
        &["sh", "-c", "eval cat {input}"],
        &["sh", "-c", "if ! X=1 eval cat {input}; then :; fi"],
        &["sh", "-c", "bash -c \"{input}\""],
        &["sh", "-c", "timeout 9 ssh host cat {input}"],
        &["sh", "-c", "echo cat {input} | sh"],
        &["sh", "-c", "echo \"cat {input}\" | bash -e 2>&1 > out"],
        &["sh", "-c", "python3 - <<END\nopen('{input}')\nEND"],
        &["bash", "-c", "echo $(( {stem} + 1 ))"],
    ] {
        let error = filled(argv, &["/d/a$(touch RAN).txt"]).expect_err(argv[argv.len() - 1]).to_string();
        assert!(error.contains("an argument of its own"), "{error}");
        assert!(filled(argv, &["/d/a.txt"]).is_ok(), "{argv:?}");
    }
    for name in ["/d/a;id", "/d/a b", "/d/run[1]"] {
        assert!(filled(&["su", "me", "-c", "cat {input}"], &[name]).is_err(), "{name}");
        assert!(filled(&["env", "-S", "sh -c", "cat {input}"], &[name]).is_err(), "{name}");
        assert!(filled(&["sh", "-c", "eval cat {input}"], &[name]).is_err(), "{name}");
    }
    assert!(filled(&["awk", "BEGIN { system(\"cat {input}\") }"], &["/d/a;id"]).is_err());
    assert_eq!(filled(&["convert", "-label", "File {name}"], &["/d/a b"]).unwrap()[2], "File a b");
    assert_eq!(filled(&["rsync", "-e", "ssh", "{input}", "host:"], &["/d/it's"]).unwrap()[3], "/d/it's");
    assert_eq!(filled(&["python3", "-c", "open('{input}')"], &["/d/a (1).txt"]).unwrap()[2], "open('/d/a (1).txt')");
}

#[test]
fn a_value_is_not_expanded_again() {
    assert_eq!(expand("x{a}{b}{{a}{", |word, _| (word == "a").then(|| "{a}".to_owned())), "x{a}{b}{{a}{");
}

proptest::proptest! {
    #![proptest_config(Config { cases: 100, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn any_name_is_printed_as_it_is(name in "/[ -~ü\t]{1,12}", shell in 0..SHELLS.len(), script in 0..SCRIPTS.len()) {
        assert_eq!(printed(&[SHELLS[shell], &[SCRIPTS[script]]].concat(), &[&name]), name);
    }

    #[test]
    fn any_script_can_be_read(before in "[a ü\n'\"`$()<#\\\\;|]{0,24}", after in "[a ü'\"|]{0,6}") {
        let result = filled(&["sh", "-c", &format!("{before} {{input}}{after}")], &["/$(id)"]);
        assert!(result.is_err() || result.unwrap()[2].starts_with("export MOSO_INPUT_0='/$(id)'; "));
    }
}
