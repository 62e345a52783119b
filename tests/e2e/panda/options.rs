//! The options of `prun`, as `node/panda/docs/prun-options.md` promises, with unmodified clients over TLS.

use super::client::{Venv, task_id};
use super::{QUEUE, pilots};
use crate::common::{Cluster, Program, eventually};
use crate::security::raw;
use moso_client::proto::grant::Grants;
use moso_client::proto::object::kind;
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::process::Command;

const PAGE: &str = include_str!("../../../node/panda/docs/prun-options.md");
const HOUR: Duration = Duration::from_secs(3_600);

/// Options that need a value, or others beside them.
const ARGUMENTS: &str = "
    --exec true
    --outDS user.mock.other
    --outputs a.txt,b*.txt
    --allowNoOutput out.txt
    --site MOCK_Q
    --excludedSite OTHER*
    --nCore 8
    --memory 1000
    --fixedRamCount --memory 1000
    --maxWalltime 2
    --nEvents 10
    --nEventsPerJob 5
    --nEventsPerFile 10 --nEventsPerJob 5 --pfnList files --exec %SKIPEVENTS
    --nJobs 2
    --split 2
    --nFiles 1 --pfnList files
    --nfiles 1 --pfnList files
    --nFilesPerJob 1 --pfnList files
    --maxNFilesPerJob 5
    --pfnList files
    --writeInputToTxt IN:in.txt --pfnList files
    --inDS data --inputFileList files
    --inputFileList files --inDS data
    --inDsTxt files --inputFileList files
    --match * --inDS data --inputFileList files
    --antiMatch x --inDS data --inputFileList files
    --nSkipFiles 1 --inDS data --inputFileList files
    --maxAttempt 2
    --outDiskCount 5
    --priority 950
    --workingGroup phys
    --prodSourceLabel user
    --vo wlcg
    --destSE SITE_DISK
    --spaceToken DISK
    --containerImage docker://busybox
    --wrapExecInContainer --containerImage docker://busybox
    --alrbArgs x --containerImage docker://busybox
    --architecture x86_64
    --transPath http://host/wrapper --noBuild
    --cmtConfig x86_64-el9
    --framework x
    --cpuTimePerEvent 5
    --maxCore 4
    --maxCpuCount 4
    --parentTaskID 7
    --processingType x
    --transferType direct
    --queueData x
    --nGBPerJob 1 --pfnList files
    --nGBPerMergeJob 1 --mergeOutput
    --mergeLog --mergeOutput
    --mergeSingleFile --mergeOutput
    --mergeScript x
    --mergeTransPath x --mergeOutput
    --bexec make
    --secondaryDSs IN2:1:data:::files
    --reusableSecondary IN2 --secondaryDSs IN2:1:data:::files
    --notExpandSecDSs --secondaryDSs IN2:1:data:::files
    --useNumFilesInSecDSsAsRatio --secondaryDSs IN2:1:data:::files
    --skipFilesUsedBy 7
    --skipEmptyInput --pfnList files
    --persistentFile x
    --addNthFieldOfInDSToLFN 1 --inDS data --inputFileList files
    --addNthFieldOfInFileToLFN 1 --inDS data --inputFileList files
    --tarBallViaDDM data:file
    --rootVer 6.28
    --dbRelease data:file
    --notExpandDBR --dbRelease data:file
    --oldContMode --containerImage docker://busybox
";

/// Submits a task for each line of arguments, and prints the replies and all options of the client.
const SUBMIT: &str = r#"
import argparse, contextlib, io, json, sys
from pandaclient import Client, PrunScript
options = set()
parse = argparse.ArgumentParser.parse_known_args
def listing(parser, *args, **more):
    options.update(option for action in parser._actions for option in action.option_strings)
    return parse(parser, *args, **more)
argparse.ArgumentParser.parse_known_args = listing
def submit(number, args):
    base = ["--exec", "true", "--outDS", f"user.mock.{number}", "--site", "MOCK_Q", "--outputs", "out.txt",
            "--allowTaskDuplication"]
    said = io.StringIO()
    try:
        with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
            answer = Client.insertTaskParams(PrunScript.main(True, base + args, True), False, True)
        return answer[1] if answer[0] == 0 else [255, str(answer)]
    except SystemExit as end:
        return [end.code or 1, "the client says: " + said.getvalue()]
answers = [submit(number, args) for number, args in enumerate(json.load(open("cases.json")))]
json.dump({"answers": answers, "options": sorted(options)}, open("out.json", "w"))
"#;

/// The rows of the tables: options, and what becomes of them.
fn table() -> BTreeMap<&'static str, &'static str> {
    let rows = PAGE.lines().filter_map(|line| line.strip_prefix("| `")?.rsplit_once(" | "));
    let options = |(names, here): (&'static str, &'static str)| {
        names.split(['`', ' ']).filter(|word| word.starts_with('-')).map(move |option| (option, here))
    };
    rows.flat_map(options).collect()
}

/// A cluster with TLS, and what a user needs to talk to it.
struct Secure {
    cluster: Cluster,
    /// Contains the authority's certificate.
    folder: tempfile::TempDir,
    token: String,
}

impl Secure {
    async fn start() -> Secure {
        let options = LocalOptions { nodes: 1, shards: 2, secure: true, ..LocalOptions::default() };
        let cluster = Cluster::start_with(options).await;
        cluster.queue_with(QUEUE, pilots()).await;
        let data = json!({"container_type": "apptainer:pilot"});
        cluster.client.put_object(kind::PANDA_QUEUE, QUEUE, &data, None).await.unwrap();
        let credentials = cluster.nodes.credentials().unwrap();
        let folder = tempfile::tempdir().unwrap();
        std::fs::copy(&credentials.ca, folder.path().join("ca.pem")).unwrap();
        let hashed = Command::new("openssl").arg("rehash").arg(folder.path()).status().await.unwrap();
        assert!(hashed.success());
        let roles = ["submitter", "worker:*"].map(|role| role.parse().unwrap()).to_vec();
        let grants = Grants { user: "mock".into(), groups: vec!["phys".into()], roles };
        let token = credentials.authority().unwrap().token(grants, HOUR).unwrap();
        Secure { cluster, folder, token }
    }

    fn address(&self) -> String {
        self.cluster.nodes.panda_addrs()[0].clone()
    }

    fn command(&self, venv: &Venv, program: &str) -> Command {
        let mut command = venv.command(&self.address(), program);
        for name in ["PANDA_URL", "PANDA_URL_SSL", "PANDACACHE_URL"] {
            command.env(name, format!("https://{}/server/panda", self.address()));
        }
        command.env("X509_CERT_DIR", self.folder.path()).env("PANDA_AUTH_ID_TOKEN", &self.token);
        command
    }

    /// Runs a task's job as a pilot does. Returns the content of its output, if it has any.
    async fn run_job(&self, task: u64) -> String {
        let ca: PathBuf = self.folder.path().join("ca.pem");
        let wanted = json!({"site_name": QUEUE, "prod_source_label": "user", "task_id": task}).to_string();
        let job = eventually("a job comes", async || {
            let reply = raw::post(&ca, &self.address(), "/api/v1/pilot/acquire_jobs", &wanted, Some(&self.token)).await;
            let reply: Value = serde_json::from_str(&reply.body).ok()?;
            reply["data"]["jobs"].get(0).cloned()
        })
        .await;
        let folder = tempfile::tempdir().unwrap();
        let [url, arguments] = ["transformation", "jobPars"].map(|key| job[key].as_str().unwrap());
        let script = format!("curl -sSf --cacert {} -o wrapper {url} && python3 wrapper {arguments}", ca.display());
        let mut command = Command::new("bash");
        command.args(["-c", &script]).current_dir(folder.path()).env("X509_CERT_DIR", self.folder.path());
        let run = Program::start(&mut command).end().await;
        assert_eq!(run.code, Some(0), "{job}: {run:?}");
        let output = job["outFiles"].as_str().unwrap().split(',').next().unwrap().to_owned();
        let ended = json!({"job_id": job["PandaID"], "attempt_nr": job["attemptNr"], "job_status": "finished"});
        raw::post(&ca, &self.address(), "/api/v1/pilot/update_job", &ended.to_string(), Some(&self.token)).await;
        std::fs::read_to_string(folder.path().join(output)).unwrap_or_default()
    }
}

#[needs(panda)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_of_prun_do_what_the_readme_says() {
    let secure = Secure::start().await;
    let table = table();
    for version in ["venv", "venv-2.0"] {
        let venv = Venv::of(version).await;
        std::fs::write(venv.work().join("files"), "/data/a.root\n/data/b.root\n").unwrap();
        std::fs::write(venv.work().join("script.sh"), "echo from the script\n").unwrap();
        // The second task finds the folder's archive at the server.
        for (name, build) in
            [("one", "--noBuild"), ("two", "--noBuild"), ("three", "--bexec=echo echo built >> script.sh")]
        {
            let mut prun = secure.command(&venv, "prun");
            prun.args(["--exec", "bash script.sh > out.txt", "--outputs", "out.txt", build, "--site", QUEUE]);
            prun.args(["--outDS", &format!("user.mock.{name}{version}")]);
            let run = Program::start(&mut prun).end_within(Duration::from_secs(240)).await;
            let task = task_id(&run).unwrap_or_else(|| panic!("{version}: {run:?}"));
            let built = build != "--noBuild";
            if built {
                assert_eq!(secure.run_job(task).await, "", "the build has no output");
            }
            let expected = if built { "from the script\nbuilt\n" } else { "from the script\n" };
            assert_eq!(secure.run_job(task).await, expected);
        }
        check_table(&secure, &venv, &table, version).await;
    }
}

async fn check_table(secure: &Secure, venv: &Venv, table: &BTreeMap<&str, &str>, version: &str) {
    let submitted: Vec<(&&str, &&str)> = table.iter().filter(|(_, here)| !here.starts_with("by the client")).collect();
    let arguments = |option: &str| {
        let line = ARGUMENTS.lines().map(str::trim).find(|line| line.split(' ').next() == Some(option));
        let words = line.unwrap_or(option).split(' ').chain(["-y"]);
        words.map(str::to_owned).collect::<Vec<_>>()
    };
    let cases: Vec<_> = submitted.iter().map(|(option, _)| arguments(option)).collect();
    std::fs::write(venv.work().join("cases.json"), json!(cases).to_string()).unwrap();
    let mut command = secure.command(venv, "python");
    let run = Program::start(command.args(["-c", SUBMIT])).end_within(Duration::from_secs(240)).await;
    assert_eq!(run.code, Some(0), "{version}: {run:?}");
    let out: Value = serde_json::from_str(&std::fs::read_to_string(venv.work().join("out.json")).unwrap()).unwrap();
    let options: Vec<&str> = out["options"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let missing: Vec<&&str> = options.iter().filter(|option| !table.contains_key(**option)).collect();
    assert!(missing.is_empty(), "{version}: the table lacks {missing:?}");
    let mut wrong = Vec::new();
    for (((option, here), reply), args) in submitted.iter().zip(out["answers"].as_array().unwrap()).zip(&cases) {
        if options.contains(option) && (reply[0] == 0) == here.starts_with("refused") {
            wrong.push(format!("{option} ({}): {here}, but {reply}", args.join(" ")));
        }
    }
    assert!(wrong.is_empty(), "{version}:\n{}", wrong.join("\n"));
}
