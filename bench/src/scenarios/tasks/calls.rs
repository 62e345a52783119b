//! The calls that users make about tasks.

use crate::harness::http::Connection;
use anyhow::{Context, Result, ensure};
use http::Method;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, Kill, Selector, SubmitRequest, TaskSpec, TaskSubmission};
use moso_client::{Client, Command};
use serde_json::{Value, json};

pub const QUEUE: &str = "tasks";
pub const LISTED_USER: &str = "listed";
/// Input files of each task.
const FILES: u32 = 20;
/// Tasks on the first page of Tasks.
const PAGE: u32 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Call {
    SubmitToPanda,
    SubmitOwn,
    /// `pbook show`.
    ListOfUser,
    Status,
    FirstPage,
}

impl Call {
    /// Submissions come last, because they add tasks.
    pub const ALL: [Call; 5] = [Call::ListOfUser, Call::Status, Call::FirstPage, Call::SubmitToPanda, Call::SubmitOwn];

    pub fn name(self) -> &'static str {
        match self {
            Call::SubmitToPanda => "panda_submit",
            Call::SubmitOwn => "own_submit",
            Call::ListOfUser => "list_of_user",
            Call::Status => "status",
            Call::FirstPage => "first_page",
        }
    }
}

pub struct Caller {
    client: Client,
    panda: Connection,
    hook: String,
}

fn files(n: u64) -> Vec<String> {
    (0..FILES).map(|file| format!("root://storage.example//data/run{n}/{file:04}.root")).collect()
}

impl Caller {
    pub async fn open(client: Client, panda: &str, hook: &str) -> Result<Caller> {
        let panda = Connection::open(panda).await?;
        Ok(Caller { client, panda, hook: format!("{hook}/ended") })
    }

    async fn call(&mut self, method: Method, path: &str, body: Vec<u8>) -> Result<Value> {
        let reply = self.panda.call(method, &format!("/api/v1/task/{path}"), body).await?;
        let mut reply: Value = serde_json::from_slice(&reply).context("the reply is not valid JSON")?;
        ensure!(reply["success"] == true, "{path}: {}", reply["message"]);
        Ok(reply["data"].take())
    }

    /// A task as `prun --pfnList` submits it.
    pub async fn submit_to_panda(&mut self, user: &str, n: u64) -> Result<u64> {
        let name = format!("user.{user}.{n}");
        let output = json!({"type": "template", "param_type": "output", "value": "$JEDITASKID.${SN}.root", "dataset": format!("{name}_out/")});
        let task = json!({"taskName": format!("{name}/"), "uniqueTaskName": true, "userName": user, "site": QUEUE,
            "pfnList": files(n), "nFilesPerJob": 2, "jobParameters": [{"type": "constant", "value": "-i ${IN}"}, output]});
        let id = self.call(Method::POST, "submit", json!({ "task_parameters": task }).to_string().into()).await?;
        id.as_u64().context("the reply has no task ID")
    }

    /// A task as `moso submit --input --notify` submits it.
    pub async fn submit_own(&mut self, user: &str, n: u64) -> Result<u64> {
        let list = self.client.put_file(files(n).join("\n").into()).await.context("cannot upload the file list")?;
        let (body_type, body) = (Command::BODY_TYPE.into(), Command::new(["true"]).encode());
        let spec = TaskSpec { queue: QUEUE.into(), owner: user.into(), body_type, body, ..TaskSpec::default() };
        let work = SubmitRequest { task: Some(spec), array: FILES / 2, ..SubmitRequest::default() };
        let task = TaskSubmission {
            work: Some(work),
            files: vec![list.name],
            notify: vec![self.hook.clone()],
            ..TaskSubmission::default()
        };
        Ok(self.client.submit_task(task).await.context("submission failed")?.task_id)
    }

    pub async fn kill(&mut self, tasks: Vec<u64>) -> Result<()> {
        for tasks in tasks.chunks(1_000) {
            let selector = Some(Selector { tasks: tasks.to_vec(), ..Selector::default() });
            let kill = ActRequest { selector, action: Some(Action::Kill(Kill::default())), ..ActRequest::default() };
            self.client.act(kill).await.context("cannot kill the task")?;
        }
        Ok(())
    }

    /// Makes a call that changes nothing, and checks its answer. `known`: one of the `listed` tasks of [`LISTED_USER`].
    pub async fn read(&mut self, call: Call, known: u64, listed: u64) -> Result<()> {
        let (found, expected) = match call {
            Call::ListOfUser => {
                let rows =
                    self.call(Method::GET, &format!("get_tasks_modified_since?dn={LISTED_USER}"), Vec::new()).await?;
                (json!(rows.as_array().map(Vec::len)), json!(listed))
            }
            Call::Status => {
                (self.call(Method::GET, &format!("get_status?task_id={known}"), Vec::new()).await?, json!("aborted"))
            }
            _ => (json!(self.client.newest_tasks(Selector::default(), PAGE).await?.0.len()), json!(PAGE)),
        };
        ensure!(found == expected, "{} returned {found} instead of {expected}", call.name());
        Ok(())
    }
}
