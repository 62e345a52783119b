use super::*;
use std::os::unix::ffi::OsStringExt as _;

fn of(assignments: &[&str]) -> Environment {
    let pairs = assignments.iter().map(|text| text.split_once('=').unwrap());
    Environment::new(pairs.map(|(name, value)| (name.into(), value.into())))
}

#[test]
fn ordinary_variables_are_inherited_unchanged() {
    for assignment in [
        "PATH=/home/ann/sk-learn-environment/bin:/bin",
        "HOME=/home/ann",
        "PATTERN={index} $HOME",
        "BASH_FUNC_get_token%%=() { cat file\n}",
        "TOKENIZERS_PARALLELISM=false",
        "MAX_TOKENS=512",
        "N_TOKENS=100000",
        "SORT_KEY=pt",
        "TRIGGER_PASS=loose",
        "TEMP=300",
        "GIT_AUTHOR_NAME=Ann",
        "BEARER_TOKEN_FILE=/home/ann/token",
        "X509_USER_KEY=/home/ann/key.pem",
        "RUCIO_AUTH_TYPE=x509_proxy",
        "REMOTE=ssh://git@example.org:22/a@b",
        "EMPTY_TOKEN=",
    ] {
        let kept = of(&[assignment]).variables.into_iter().map(|(name, value)| format!("{name}={value}"));
        assert_eq!(Vec::from_iter(kept), [assignment]);
    }
}

#[test]
fn variables_of_the_machine_are_left_out_silently() {
    let machine = ["TMPDIR=/t", "MKL_NUM_THREADS=64", "CUDA_VISIBLE_DEVICES=3", "SLURM_JOB_ID=1", "SSH_AUTH_SOCK=/s"];
    assert_eq!(of(&machine), Environment::default());
    assert_eq!(of(&["MOSO_TOKEN=a", "MOSO_JOB_ID=1"]), Environment::default());
}

#[test]
fn encoded_copies_of_secrets_are_left_out() {
    assert_eq!(of(&["DIRENV_DIFF=eJyrVg", "DIRENV_WATCHES=eJyrVg", "__MISE_DIFF=eAFrXp"]), Environment::default());
    assert!(!is_machine_specific("DIRENV_DIFF"), "the job would get its worker's secrets");
}

#[test]
fn a_long_secret_is_left_out_under_any_name() {
    let all = ["TOKEN=0123456789abcdefghij", "ARGS=-u 0123456789abcdefghij", "PGPASSWORD=postgres", "PGUSER=postgres"];
    assert_eq!(of(&all).secrets, ["PGPASSWORD", "TOKEN", "ARGS"]);
}

#[test]
fn secrets_are_named_but_not_shown() {
    for assignment in [
        "AWS_SECRET_ACCESS_KEY=/ab+cd",
        "PGPASSWORD=1234",
        "db_password=hunter2",
        "IDENTITY=AGE-SECRET-KEY-1QQQQQQQQQQQQ",
        "GITHUB_TOKEN2=xyz",
        "OPENAI_API_KEY=xyz",
        "DATABASE=postgres://ann:hunter2@db/runs",
        "CONNECTION=host=db password=hunter2",
        "STORAGE=AccountName=runs;AccountKey=c2VjcmV0",
        "BUS=Endpoint=sb://runs/;SharedAccessKey=c2VjcmV0",
        "HEADER=id:eyJhbGc.eyJzdWI.c2ln",
        "KEY_FILE=-----BEGIN RSA PRIVATE KEY-----",
        "MINE=glpat-00000000000000000000",
    ] {
        let (environment, (name, value)) = (of(&[assignment]), assignment.split_once('=').unwrap());
        let warning = environment.warnings(&BTreeMap::new()).concat();
        assert!(environment.variables.is_empty() && warning.contains(name) && !warning.contains(value), "{assignment}");
        assert!(environment.warnings(&[(name.into(), value.into())].into()).is_empty());
    }
}

#[test]
fn a_body_whose_variables_are_hidden_does_not_run() {
    let (mut inherits, mut sets) = (StagedCommand::default(), StagedCommand::default());
    inherits.packed_variables = Some(moso_proto::body_type::HIDDEN_VARIABLES.into());
    sets.command.env.insert("A".into(), moso_proto::body_type::HIDDEN_VARIABLES.into());
    for mut body in [inherits, sets] {
        assert!(unpack(&mut body).unwrap_err().to_string().contains("another user's job"));
    }
}

#[test]
fn binary_variables_are_named() {
    let variables = [("LATIN", vec![0xe9])];
    let environment = Environment::new(variables.map(|(name, value)| (name.into(), OsString::from_vec(value))));
    let warnings = environment.warnings(&BTreeMap::new());
    assert!(warnings[0].ends_with("UTF-8: LATIN"), "{warnings:?}");
}

#[test]
fn an_image_keeps_its_own_software() {
    let mut body = StagedCommand::default();
    body.image = Some("fit.sif".into());
    of(&["PATH=/venv/bin", "LD_LIBRARY_PATH=/lib", "PYTHONPATH=/src", "DATA_PATH=/data"]).apply_to(&mut body);
    assert_eq!(Vec::from_iter(body.inherited.unwrap().into_keys()), ["DATA_PATH"]);
}

#[test]
fn the_environment_of_a_large_software_stack_fits_into_a_body() {
    let path =
        |kind| {
            Vec::from_iter((0..600).map(|n| {
                format!("/cvmfs/stack/x86_64/package-{n}-{:x}/{kind}", crate::stamp::digest(&[n.to_string()]))
            }))
            .join(":")
        };
    let mut body = StagedCommand::default();
    body.inherited = Some(["bin", "lib", "share", "include"].map(|kind| (kind.to_uppercase(), path(kind))).into());
    let plain = body.clone();
    pack_if_large(&mut body);
    assert!(plain.encode().len() > 120_000 && body.encode().len() < LARGE_BYTES);
    unpack(&mut body).unwrap();
    assert_eq!(body, plain);
}
