//! The unmodified panda-client.

use super::{QUEUE, panda_cluster, programs};
use crate::common::{Cluster, Program, Run, counts};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use moso_needs::needs;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

const DEADLINE: Duration = Duration::from_secs(240);

/// The id of the task that `prun` has submitted.
pub fn task_id(run: &Run) -> Option<u64> {
    let said = format!("{}{}", run.stdout, run.stderr);
    said.split("new jediTaskID=").nth(1)?.split_whitespace().next()?.parse().ok()
}

/// The client, with folders of its own.
pub struct Venv {
    venv: PathBuf,
    folder: TempDir,
}

impl Venv {
    pub async fn make() -> Venv {
        Venv::of("venv").await
    }

    /// The client in this one of the environments that `tests/clients` makes.
    pub async fn of(environment: &str) -> Venv {
        let (venv, folder) = (programs().await.join(environment), tempfile::tempdir().unwrap());
        for name in ["home", "work", "conf"] {
            std::fs::create_dir(folder.path().join(name)).unwrap();
        }
        Venv { venv, folder }
    }

    /// The client's working folder.
    pub fn work(&self) -> PathBuf {
        self.folder.path().join("work")
    }

    /// A program of the client, configured for this server.
    pub fn command(&self, address: &str, program: &str) -> Command {
        let venv = &self.venv;
        let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let claims = json!({"sub": "mock", "name": "Mock Me", "preferred_username": "mock", "exp": 4_102_444_800_u64});
        let token = format!("{}.{}.x", part(json!({"alg": "none"})), part(claims));
        let url = format!("http://{address}/server/panda");
        let mut command = Command::new(venv.join("bin").join(program));
        command.env_clear().current_dir(self.work());
        let path = format!("{}:{}", venv.join("bin").display(), std::env::var("PATH").unwrap_or_default());
        command.env("PATH", path).env("HOME", self.folder.path().join("home"));
        for name in ["PANDA_URL", "PANDA_URL_SSL", "PANDACACHE_URL"] {
            command.env(name, &url);
        }
        command.env("PANDA_BEHIND_REAL_LB", "1").env("PANDA_SYS", venv).env("COLUMNS", "200");
        let packages = std::fs::read_dir(venv.join("lib")).unwrap().next().unwrap().unwrap().path();
        command.env("PANDA_CONFIG_ROOT", self.folder.path().join("conf"));
        command.env("PANDA_PYTHONPATH", packages.join("site-packages"));
        command.env("PANDA_PYTHON_EXEC", venv.join("bin/python3")).env("PANDA_AUTH", "oidc");
        command.env("PANDA_AUTH_ID_TOKEN", token).env("PANDA_AUTH_VO", "mock.production");
        command
    }

    pub async fn run(&self, address: &str, program: &str, args: &[&str]) -> Run {
        let mut command = self.command(address, program);
        command.args(args);
        Program::start(&mut command).end_within(DEADLINE).await
    }

    /// Submits a task with `prun`, whose jobs run a command that writes `out.txt`. Returns its id.
    pub async fn prun(&self, address: &str, dataset: &str, command: &str, more: &[&str]) -> u64 {
        std::fs::write(self.work().join("myscript.sh"), "echo in the script\n").unwrap();
        let args = ["--exec", command, "--outDS", dataset, "--outputs", "out.txt"];
        let run = self.run(address, "prun", &[&args[..], more].concat()).await;
        task_id(&run).unwrap_or_else(|| panic!("prun: {run:?}"))
    }

    /// Runs Python code with the client's library. Returns the value of its variable `out`.
    async fn python(&self, address: &str, code: &str) -> Value {
        let code = format!(
            "import json, sys\nfrom pandaclient import Client, panda_api\n{code}\n\
             open('out.json', 'w').write(json.dumps(out, default=str))\n"
        );
        let mut command = self.command(address, "python");
        command.args(["-c", &code]);
        let run = Program::start(&mut command).end_within(DEADLINE).await;
        assert_eq!(run.code, Some(0), "{code}\n{}{}", run.stdout, run.stderr);
        serde_json::from_str(&std::fs::read_to_string(self.work().join("out.json")).unwrap()).unwrap()
    }
}

#[needs(panda)]
#[tokio::test]
async fn prun_submits_and_pbook_shows_kills_and_retries() {
    let venv = Venv::make().await;
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let command = "echo hello; bash myscript.sh > out.txt";
    let more = ["--noBuild", "--site", QUEUE, "--nJobs", "3"];
    let task = venv.prun(&addresses[0], "user.mock.one", command, &more).await;
    let view = cluster.task(task).await;
    assert_eq!((view.jobs, view.name.as_str(), view.owner.as_str()), (3, "user.mock.one/", "Mock Me"));
    assert_eq!((view.queue.as_str(), view.label.as_str(), view.body_type.as_str()), (QUEUE, "user", "panda"));
    let id = task.to_string();
    let shown = venv.run(&addresses[1], "pbook", &["show", &id]).await;
    assert!(shown.stdout.contains(&id) && shown.stdout.contains("ready"), "{shown:?}");
    let status = format!("out = Client.getTaskStatus({id})");
    for (command, words, after) in [
        ("kill", "will be killed", "aborted"),
        ("retry", "3 job(s) will be retried", "ready"),
        ("finish", "Done", "aborted"),
    ] {
        let run = venv.run(&addresses[2], "pbook", &[command, &id]).await;
        let said = format!("{}{}", run.stdout, run.stderr);
        assert!(run.code == Some(0) && said.contains(words), "{command}: {said}");
        assert_eq!(venv.python(&addresses[0], &status).await, json!([0, after]), "after {command}");
    }
    assert_eq!(counts(&cluster.task(task).await), [("closed", 3)].into());
    // The sandbox is served by every node, also by one that did not take it.
    sandboxes(&venv, &cluster).await;
}

async fn sandboxes(venv: &Venv, cluster: &Cluster) {
    let addresses = cluster.nodes.panda_addrs();
    let code = "open('sources.x.tar.gz', 'wb').write(bytes(range(256)) * 9000)\n\
                import urllib.request\n\
                first = Client.putFile('sources.x.tar.gz')\n\
                again = Client.putFile('sources.x.tar.gz', reuseSandbox=True)\n\
                same = lambda a: urllib.request.urlopen('http://' + a + '/cache/sources.x.tar.gz').read() \
                == bytes(range(256)) * 9000\n";
    let list: Vec<String> = addresses.iter().map(|address| format!("{address:?}")).collect();
    let code = format!("{code}out = [first, again, [same(a) for a in [{}]]]", list.join(", "));
    let out = venv.python(&addresses[0], &code).await;
    assert_eq!(out, json!([[0, "True"], [0, "NewFileName:sources.x.tar.gz"], [true, true, true]]));
}

/// The calls that the recorded client did not make.
#[needs(panda)]
#[tokio::test]
async fn the_calls_of_the_library_answer_as_pandas_do() {
    let venv = Venv::make().await;
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let more = ["--noBuild", "--site", QUEUE, "--nJobs", "2"];
    let task = venv.prun(&addresses[0], "user.mock.two", "true", &more).await;
    for (code, reply) in [
        ("Client.getTaskParamsMap(TASK)[1]['taskName']", json!("user.mock.two/")),
        ("Client.pauseTask(TASK)", json!([0, [true, 0]])),
        ("Client.getTaskStatus(TASK)", json!([0, "paused"])),
        ("Client.resumeTask(TASK)", json!([0, [true, 0]])),
        ("Client.getTaskStatus(TASK)", json!([0, "ready"])),
        ("Client.increase_attempt_nr(TASK)", json!([0, [true, 0]])),
        ("Client.killJobs([TASK + 1])", json!([0, [true]])),
        ("Client.killJobs([TASK + 1])", json!([0, [false]])),
        ("Client.submit_workflow({})[0]", json!(255)),
        ("'not supported' in Client.call_idds_user_workflow_command('get_status')[1]", json!(true)),
        ("Client.killTask(7)[1][0]", json!(false)),
    ] {
        let code = format!("out = {}", code.replace("TASK", &task.to_string()));
        assert_eq!(venv.python(&addresses[1], &code).await, reply, "{code}");
    }
    assert_eq!(cluster.job(task + 1).await.state, "cancelled");
}
