//! The documented command lines are accepted.

use super::*;
use clap::error::ErrorKind;

fn parse(line: &str) -> Result<Args, clap::Error> {
    Args::try_parse_from(std::iter::once("moso").chain(line.split_whitespace()))
}

#[test]
fn the_definition_is_sound() {
    Args::command().debug_assert();
}

#[test]
fn documented_lines_are_accepted() {
    for line in [
        "up --nodes 3 --shards 6 --data somewhere",
        "up --insecure",
        "login moso1.example",
        "login a,b:7500 --ca ca.pem --token-file t --context test",
        "login --provider atlas --scope openid",
        "logout test",
        "context",
        "context use up",
        "--context test tasks",
        "ca init DIR --cluster prod",
        "ca node DIR 3 --host moso3.example --host 10.0.0.3",
        "ca user DIR anna --group higgs --role submitter --role worker:CERN,BNL",
        "ca session-key DIR",
        "token create --ca-dir DIR --user pilot --role worker:* --for 12h --file t",
        "token create --ca-dir DIR --user anna --group higgs --role production:higgs --days 7",
        "audit --since 2h --user anna --output json",
        "--ca ca.pem --token-file t cluster",
        "cluster --ca ca.pem --cert c.pem --key k.pem",
        "queue create CERN lease_ttl_ms=2m",
        "queue list --output json",
        "queue set CERN state=paused max_running=100",
        "queue pause CERN --for 10m --reason power",
        "queue resume CERN",
        "queue drain CERN",
        "queue set CERN corecount=8 astorages.read_lan=CERN_DATADISK --dry-run",
        "queue unset CERN corecount",
        "queue import - --only CERN* --drain-missing --dry-run",
        "timeouts remove activated --queue CERN --dry-run",
        "settings set archive_days 1 --dry-run",
        "jobs --batch-job 1234.0",
        "share set Analysis 2.5",
        "share remove Analysis",
        "user set alice max_running=100 banned=true",
        "timeouts set activated 12h --label user --action close",
        "settings set archive_days 7",
        "settings history archive_days",
        "submit --queue CERN --count 10 --wall-time 2h --memory 2G --tag gpu --tag big --wait -- sh -c true",
        "submit --queue CERN --array 10 --priority -5 --not-before 10m -- true",
        "submit --queue CERN --body-file f --body-type t",
        "submit --queue CERN --after 7,last --scouts 10 --retry-on 137:memory*2 --retry-on 2:stop -- true",
        "submit --queue CERN --after-any 7 -- true",
        "submit --queue CERN --task-key run7 --send . --build make --input task:last --files-per-job 2 -- true",
        "submit --queue CERN --output file:/out --merge cat --merged file:/all --merge-every 10 -- true",
        "retry 7 --memory 8G --wall-time 2h --cores 2 --disk 1T --to BNL --step work --merge cat -- sh -c true",
        "task change last --memory 8G --share Analysis",
        "data get 7 folder --unmerged",
        "move --task 7 --to BNL --dry-run",
        "kill --task 7 --followers",
        "worker --queue CERN --queue BNL --slots 4 --node-name wn1",
        "task 7",
        "tasks --state running,ready --queue CERN --owner alice",
        "job 7",
        "jobs --state failed,closed --task 1,2 --limit 5",
        "explain 7",
        "kill --job last,5-9 --task last",
        "kill --task 7 --dry-run",
        "hold --job 1,2,3 --reason wait",
        "kill --job 5-9,12",
        "release --queue CERN --owner alice",
        "retry --task 7 --state failed --attempts 2",
        "retry 7 9-12 --error -9 --since 2d --before 1h --dry-run",
        "kill --task 7 --soft",
        "priority -100 --task 7",
        "cluster --connect a:1,b:2",
        "rules",
        "rules test rules.json --since 2h",
        "backup create folder --connect a:1",
        "backup verify folder",
        "backup show folder --output json",
        "notify last ann@example.org https://hooks.example.org/ann",
        "watch --tasks --since 2h --cursor place --once",
        "logs last --attempt 2",
        "history --query SELECT",
        "history --copy s3://bucket/history --every 10m",
        "ca web DIR --host moso.example",
        "--cert mine.pem --key mine.key web --tls-cert web.pem --tls-key web.key --login https://idp --login-client pages",
        "completion zsh",
    ] {
        if let Err(error) = parse(line) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn wrong_lines_are_refused() {
    for (line, kind) in [
        ("submit -- true", ErrorKind::MissingRequiredArgument),
        ("submit --queue Q --count 0 -- true", ErrorKind::ValueValidation),
        ("submit --queue Q --priority 10001 -- true", ErrorKind::ValueValidation),
        ("submit --queue Q --wall-time 10 -- true", ErrorKind::ValueValidation),
        ("submit --queue Q --body-file f", ErrorKind::MissingRequiredArgument),
        ("submit --queue Q --body-file f --body-type t -- true", ErrorKind::ArgumentConflict),
        ("submit --queue Q --after 1 --after-any 2 -- true", ErrorKind::ArgumentConflict),
        ("submit --queue Q --scouts 101 -- true", ErrorKind::ValueValidation),
        ("submit --queue Q --retry-on 2 -- true", ErrorKind::ValueValidation),
        ("submit --queue Q --build make -- true", ErrorKind::MissingRequiredArgument),
        ("submit --queue Q --merge cat -- true", ErrorKind::MissingRequiredArgument),
        ("retry 7 --memory 0", ErrorKind::ValueValidation),
        ("task change 7 --step link", ErrorKind::ValueValidation),
        ("move --task 7", ErrorKind::MissingRequiredArgument),
        ("jobs --state steady", ErrorKind::ValueValidation),
        ("tasks --state closed", ErrorKind::ValueValidation),
        ("job seven", ErrorKind::ValueValidation),
        ("kill --job 9-5", ErrorKind::ValueValidation),
        ("queue set Q", ErrorKind::MissingRequiredArgument),
        ("queue set Q state", ErrorKind::ValueValidation),
        ("login host --fingerprint AB:CD", ErrorKind::ValueValidation),
        ("up --nodes 0", ErrorKind::ValueValidation),
        ("worker", ErrorKind::MissingRequiredArgument),
        ("web --login https://idp", ErrorKind::MissingRequiredArgument),
        ("history --copy s3://b/h --by queue", ErrorKind::ArgumentConflict),
        ("", ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand),
    ] {
        let error = parse(line).expect_err(line);
        assert_eq!(error.kind(), kind, "{line}: {error}");
    }
}

#[test]
fn an_empty_variable_counts_as_unset() {
    let read = |is_empty| {
        let names = definition(|name| is_empty && name == "MOSO_TOKEN_FILE");
        names.get_arguments().filter_map(|arg| arg.get_env()).any(|name| name == "MOSO_TOKEN_FILE")
    };
    assert!(read(false) && !read(true));
}

#[test]
fn addresses_are_separated_by_commas() {
    let args = parse("cluster --connect a:1,b:2").unwrap();
    assert_eq!(args.connect, ["a:1", "b:2"]);
}
