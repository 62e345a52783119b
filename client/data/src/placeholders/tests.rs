//! Some of these tests run real shells.

use super::*;
use crate::text::expand;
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

/// Whether one of these scripts takes even a name that holds a command.
fn is_simple(script: &str) -> bool {
    !["$((", "sh <<", "| sh"].iter().any(|part| script.contains(part))
}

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
    let odd = "/d/a$b; touch RAN; 'x' \"y\" \\ * [1] {input} ü.txt";
    let command = format!("{odd} $(touch RAN) `touch RAN`");
    for (shell, script) in SHELLS.iter().flat_map(|shell| SCRIPTS.map(|script| (shell, script))) {
        let name = if is_simple(script) { &command } else { odd };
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
        assert!(error.contains("a separate argument"), "{error}");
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

/// Checks that each command is refused for the file, with this advice, and accepted for an ordinary one.
fn assert_refused(commands: &[&[&str]], path: &str, advice: &str) {
    for argv in commands {
        let error = filled(argv, &[path]).expect_err(&argv.join(" ")).to_string();
        assert!(error.contains(advice), "{argv:?}: {error}");
        assert!(filled(argv, &["/d/a-1_b.txt"]).is_ok(), "{argv:?}");
    }
}

fn assert_accepted(commands: &[&[&str]], path: &str) {
    for argv in commands {
        assert_eq!(filled(argv, &[path]).err().map(|error| error.to_string()), None, "{argv:?}");
    }
}

#[test]
fn a_name_that_holds_a_command_is_refused_unless_the_script_is_simple() {
    for script in [
        "[[ {name} -gt 1 ]]",
        "let n={name}",
        "a[{name}]=1",
        "echo $[ {name} ]",
        "x=abc; echo ${x:{name}}",
        "declare -i n={name}",
        "printf -v {name} x",
        "echo 1 | read {name}",
        "test -v {name}",
        "x={name}; echo $((x))",
        "x={name}; echo ${!x}",
        "x={name}; trap 'eval $x' EXIT",
        "OPTIND={name}",
        "\\unset {name}",
        "c=unset; $c {name}",
        "echo >&{name}",
        ". ./functions; count {name}",
        "bash count.sh {name}",
        "sh -c 'let n={name}'",
    ] {
        for path in ["/d/a[$(touch RAN)]", "/d/a[`touch RAN`]"] {
            assert_refused(&[&["nice", "bash", "-c", script]], path, "a separate argument");
        }
        assert!(filled(&["bash", "-c", script], &["/d/a+b"]).is_ok(), "{script}");
    }
    let path = "/d/a[$(touch RAN)]";
    let handed_on: [&[&str]; 4] = [
        &["bash", "-c", "let n=$1", "-", "{name}"],
        &["env", "N={name}", "bash", "-c", "echo $((N))"],
        &["bash", "count.sh", "{name}"],
        &["python3", "-c", "import os, sys; os.system('cat ' + sys.argv[1])", "{input}"],
    ];
    assert_refused(&handed_on, path, "a separate argument");
    let simple: [&[&str]; 4] = [
        &["bash", "-euo", "pipefail", "-c", "cd /tmp && grep -v x < {input} 2>&1 | sort > \"${HOME}/{name}\""],
        &["sh", "-c", "cat \"$1\"", "-", "{input}"],
        &["python3", "-c", "import sys; open(sys.argv[1])", "{input}"],
        &["./count", "{name}"],
    ];
    assert_accepted(&simple, path);
}

#[test]
fn a_name_that_would_be_split_is_refused() {
    let split: [&[&str]; 18] = [
        &["env", "-S", "sh -c \"cat {input} > {output}\""],
        &["env", "-iScat {input}"],
        &["env", "--split-string=cat {input}"],
        &["su", "root", "-c", "sh -c \"cat {input}\""],
        &["sh", "-c", "env -S 'sh -c \"cat {input}\"'"],
        &["sbatch", "--wrap", "cat {input}"],
        &["wrapper", "cat {input} > {output}"],
        &["watch", "cat", "{input}"],
        &["sh", "-c", "echo {input} | xargs cat"],
        &["sh", "-c", "x={input}; eval \"cat $x\""],
        &["sh", "-c", "x={input}; y=\"$x\"; trap \"rm ${y}\" EXIT"],
        &["sh", "-c", "x=$(basename {input}); ssh host cat \"$x\""],
        &["sh", "-c", "for x in {inputs}; do cat $x; done"],
        &["sh", "-c", "cat $(echo {input})"],
        &["sh", "-c", "cat $1", "-", "{input}"],
        &["make", "IN={input}"],
        &["sqlite3", "db", ".import {input} t"],
        &["awk", "BEGIN { system(\"cat {input}\") }"],
    ];
    assert_refused(&split, "/d/a b", "rename the file");
    let whole: [&[&str]; 10] = [
        &["./tool", "make", "{input}"],
        &["env", "-S", "cat \"{input}\""],
        &["env", "-S", "sh -c \"cat '{input}'\""],
        &["sh", "-c", ". ./setup; eval \"$(hook)\"; trap 'rm -f tmp' EXIT; [ -s {input} ] && cat {input}"],
        &["sh", "-c", "x={input}; echo $x; cat \"$x\" $xy; trap 'rm \"$x\"' EXIT"],
        &["sh", "-c", "printf '%s\\0' {input} | xargs -0 cat; cat {input} | xargs echo"],
        &["sh", "-c", "cat \"$1\" $2", "-", "{input}", "-n"],
        &["parallel", "gzip", ":::", "{inputs}"],
        &["python3", "plot.py", "--title", "File {name}"],
        &["sed", "s/NAME/{name}/", "{input}"],
    ];
    assert_accepted(&whole, "/d/a b");
}

#[test]
fn a_program_text_takes_only_the_characters_that_its_language_leaves_alone() {
    let cases: [(&[&str], &str); 14] = [
        (&["perl", "-e", "open I, \"<{input}\""], "/d/a@b"),
        (&["/usr/bin/perl5.36", "-ne", "print qq[{name}]"], "/d/a@b"),
        (&["sh", "-c", "perl -e 'open I, \"<{input}\"'"], "/d/a@b"),
        (&["sh", "-c", "perl <<'END'\nopen I, \"<{input}\"\nEND"], "/d/a@b"),
        (&["sh", "-c", "echo 'open I, \"<{input}\"' | perl"], "/d/a@b"),
        (&["perl", "-ne", "print", "{input}"], "/d/a;touch RAN|"),
        (&["ruby", "-e", "File.read(\"{input}\")"], "/d/a#@b"),
        (&["sed", "s,NAME,{name},"], "/d/a,e"),
        (&["sed", "s/NAME/{name}/"], "/d/a&b"),
        (&["awk", "-v", "file={input}", "1"], "/d/a\\tb"),
        (&["awk", "1", "{name}"], "/d/n=1"),
        (&["make", "{name}"], "/d/SHELL=x"),
        (&["duckdb", "-c", "FROM '{input}'"], "/d/run[1].csv"),
        (&["sh", "-c", "x={input}; node -e \"read('$x')\""], "/d/it's"),
    ];
    for (argv, path) in cases {
        assert_refused(&[argv], path, "rename the file");
    }
    let kept: [&[&str]; 9] = [
        &["sed", "s/file: .*, x=1/file: {name}/"],
        &["perl", "run.pl", "-r", "out/{name}"],
        &["perl", "-e", "open I, '<{input}'"],
        &["perl", "-ne", "print", "{input}"],
        &["python3", "-c", "open(\"{input}\")"],
        &["Rscript", "-e", "read.csv(\"{input}\")"],
        &["jq", ".file = \"{name}\"", "{input}"],
        &["awk", "-v", "file={name}", "1", "{input}"],
        &["make", "IN={input}"],
    ];
    assert_accepted(&kept, "/d/day=1/a@b,c+d:e%20.txt");
}

#[test]
fn a_name_does_not_become_an_option() {
    let options: [&[&str]; 5] = [
        &["sh", "-c", "rm \"$(basename {input})\""],
        &["rm", "{name}"],
        &["sh", "-c", "tar cf x \"{stem}.d\""],
        &["sh", "-c", "x={name}; rm \"$x\""],
        &["su", "me", "-c", "rm {name}"],
    ];
    assert_refused(&options, "/d/-rf", "./{");
    let operands: [&[&str]; 3] = [
        &["rm", "./{name}", "--label={name}", "{input}", "--", "{name}"],
        &["sh", "-c", "echo {name} > {name}; x={name}; rm -- \"$x\" ./{name}"],
        &["python3", "-c", "open('{name}')"],
    ];
    assert_accepted(&operands, "/d/-rf");
}

#[test]
fn a_value_is_not_expanded_again() {
    assert_eq!(expand("x{a}{b}{{a}{", |word, _| (word == "a").then(|| "{a}".to_owned())), "x{a}{b}{{a}{");
}

proptest::proptest! {
    #![proptest_config(Config { cases: 100, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn any_name_is_printed_as_it_is(name in "/[ -~ü\t]{1,12}", shell in 0..SHELLS.len(), script in 0..SCRIPTS.len()) {
        proptest::prop_assume!(is_simple(SCRIPTS[script]) || !evaluation::holds_command(&name));
        assert_eq!(printed(&[SHELLS[shell], &[SCRIPTS[script]]].concat(), &[&name]), name);
    }

    #[test]
    fn any_script_can_be_read(before in "[a ü\n'\"`$()<#\\\\;|]{0,24}", after in "[a ü'\"|]{0,6}") {
        let result = filled(&["sh", "-c", &format!("{before} {{input}}{after}")], &["/$(id)"]);
        assert!(result.is_err() || result.unwrap()[2].starts_with("export MOSO_INPUT_0='/$(id)'; "));
    }
}

#[test]
fn the_braces_of_other_languages_stay_and_there_is_an_escape() {
    for (argv, last) in [
        (&["echo", "{{input}} {{x}} {\"a\":{index}}"][..], "{input} {{x}} {\"a\":3}"),
        (&["ssh", "h", "echo ${name} {name}"], "echo ${name} a.x"),
        (&["awk", "{ print ${index} }"], "{ print $3 }"),
        (
            &["python3", "-c", "for name in 'ab': print(f'{name} {stem}', '{name}')"],
            "for name in 'ab': print(f'{name} a', 'a.x')",
        ),
        (
            &["python3", "-c", "input = f'{input}'; run(x, name=1); f'{name}'"],
            "input = f'/d/a.x'; run(x, name=1); f'a.x'",
        ),
        (&["python3", "-c", "print('{name}{stem}'.format(name=1))"], "print('{name}a'.format(name=1))"),
        (
            &["sh", "-c", r#"python -c "index=1; print(f\"{index}\")" {index}"#],
            r#"python -c "index=1; print(f\"{index}\")" 3"#,
        ),
        (
            &["sh", "-c", "python3 - <<'E'\nname = '{name}'\nf'{name}'\nE"],
            "python3 - <<'E'\nname = 'a.x'\nf'{name}'\nE",
        ),
        (&["sh", "-c", "jq '.[] | {name}' {name}"], "jq '.[] | {name}' a.x"),
        (&["perl", "-e", "print $h{name}, '{name}'"], "print $h{name}, 'a.x'"),
        (&["ruby", "-e", "puts \"#{name} {name}\""], "puts \"#{name} a.x\""),
    ] {
        assert_eq!(filled(argv, &["/d/a.x"]).unwrap().last().unwrap(), last);
    }
    assert!(filled(&["x", "--in={inputs}"], &["/a,b", "/c"]).unwrap_err().to_string().contains("contains a comma"));
}

#[test]
fn a_placeholder_without_a_value_is_refused() {
    let checked = |argv: &[&str], has_inputs| {
        let body = StagedCommand::from(moso_client::Command::new(argv.iter().copied()));
        check_words(&body, has_inputs, &[], &Targets::default()).ok()
    };
    for (argv, has_inputs, needs_rules) in [
        (&["cp", "{input}", "{output}"][..], true, None),
        (&["cat", "{input}"], false, None),
        (&["sim", "--seed={seed}"], false, None),
        (&["python3", "-c", "open('{output}', 'w')"], false, None),
        (&["cat", "{input}", "{index}"], true, Some(false)),
        (&["sh", "-c", "echo ${name}"], true, Some(true)),
        (&["touch", "part{index}"], false, Some(true)),
        (&["echo", "{{output}}"], false, Some(true)),
        (&["ansible", "{{name}}", "{name}", "{x}", "${index}"], false, Some(false)),
        (&["python3", "-c", "for index in x: print(f'{index}', '{first}')"], false, Some(false)),
    ] {
        assert_eq!(checked(argv, has_inputs), needs_rules, "{argv:?}");
    }
}

#[test]
fn a_parameter_is_one_word_unless_it_is_the_whole_script() {
    let printed = |value: &str, argv: &[&str]| {
        let parameters = &[("Line".to_owned(), value.to_owned())];
        let argv: Vec<String> = argv.iter().map(|word| (*word).to_owned()).collect();
        let argv = Values { parameters, ..Values::default() }.fill(&argv).unwrap();
        String::from_utf8(std::process::Command::new(&argv[0]).args(&argv[1..]).output().unwrap().stdout).unwrap()
    };
    for value in ["", "-n", "a  b", "it's; exit *", "{index}", "$(id)"] {
        assert_eq!(printed(value, &["printf", "%s|%s", "{line}", "{{line}}"]), format!("{value}|{{line}}"));
        assert_eq!(printed(value, &["sh", "-c", "env printf %s/%s {line} end"]), format!("{value}/end"));
    }
    for argv in
        [&["flock", "lock", "-c", "fit {a} 2"][..], &["sh", "-c", "eval fit {a} 2"], &["ssh", "host", "fit", "{a}"]]
    {
        let argv: Vec<String> = argv.iter().map(|word| (*word).to_owned()).collect();
        let filled = Values { parameters: &[("a".into(), String::new())], ..Values::default() }.fill(&argv);
        assert!(filled.unwrap_err().to_string().contains("would be dropped"), "{argv:?}");
    }
    assert_eq!(printed("echo $((1 + 2))", &["sh", "-c", "{line}"]), "3\n");
}

#[test]
fn a_word_that_names_no_parameter_is_refused() {
    let checked = |argv: &[&str]| {
        let (body, row) = (moso_client::Command::new(argv.to_vec()).into(), [("top_mass".into(), "1".into())]);
        check_words(&body, false, &row, &Targets::default()).map_err(|error| error.to_string())
    };
    assert!(checked(&["fit", "{top_mas}"]).unwrap_err().contains("use one of {top_mass}"));
    assert!(checked(&["printf", "x\\t{top_mas}"]).is_err());
    assert!(checked(&["fit", "{top mass}"]).unwrap_err().contains("write {top_mass}"));
    for argv in
        [["curl", "%{{http_code}}"], ["awk", "{print $1}"], ["grep", "a{3}"], ["echo", "{{x}}"], ["echo", "{a..c}"]]
    {
        assert_eq!(checked(&argv), Ok(true), "{argv:?}");
    }
}
