//! Calls every gRPC method.

use super::Replies;
use super::scene::{SCHEDULE, Scene};
use crate::common::{checkout, task};
use crate::security::raw;
use moso_client::Submission;
use moso_client::proto::object::kind;
use moso_client::v1::act_request::Action;
use moso_client::v1::{
    self, admin_client::AdminClient, backups_client::BackupsClient, datasets_client::DatasetsClient,
    ends_client::EndsClient, files_client::FilesClient, jobs_client::JobsClient, live_output_client::LiveOutputClient,
    login_client::LoginClient, provisioning_client::ProvisioningClient, schedules_client::SchedulesClient,
    tasks_client::TasksClient,
};
use std::fmt::Debug;
use tokio_stream::once;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

struct Caller {
    channel: Channel,
    bearer: String,
    replies: Replies,
}

impl Caller {
    async fn new(scene: &Scene, token: &str) -> Caller {
        Caller {
            channel: raw::channel(&scene.cluster, 0).await,
            bearer: format!("Bearer {token}"),
            replies: Vec::new(),
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.bearer.parse().unwrap());
        request
    }

    fn record(&mut self, method: &str, reply: Result<impl Debug, Status>) {
        let code = reply.as_ref().err().map(Status::code);
        assert!(!matches!(code, Some(Code::Unauthenticated | Code::Unimplemented)), "{method}: {reply:?}");
        self.replies.push((method.to_owned(), format!("{reply:?}")));
    }
}

/// A message whose other fields have their defaults.
macro_rules! message {
    ($name:ident { $($field:ident $(: $value:expr)?),* }) => {{
        #[allow(clippy::needless_update, reason = "the message may get more fields")]
        let message = v1::$name { $($field $(: $value)?,)* ..Default::default() };
        message
    }};
}

/// Records the reply to a call, optionally after passing it through a function. A variant gets its own row in the table.
macro_rules! call {
    ($caller:ident, $($variant:literal,)? $client:ident.$method:ident($message:expr) $(, $then:ident)?) => {
        Box::pin(async {
            let reply = $client::new($caller.channel.clone()).$method($caller.request($message)).await;
            $(let reply = $then(reply).await;)?
            $caller.record(concat!(stringify!($client), ".", stringify!($method) $(, ":", $variant)?), reply);
        })
        .await
    };
}

async fn first<T>(stream: Result<Response<Streaming<T>>, Status>) -> Result<Option<T>, Status> {
    stream?.into_inner().message().await
}

async fn last<T>(stream: Result<Response<Streaming<T>>, Status>) -> Result<Option<T>, Status> {
    futures::TryStreamExt::try_fold(stream?.into_inner(), None, async |_, message| Ok(Some(message))).await
}

/// The calls that change nothing.
pub async fn read(scene: &Scene, token: &str) -> Replies {
    let mut by = Caller::new(scene, token).await;
    for &job_id in &scene.jobs {
        for body in [false, true] {
            call!(by, JobsClient.get_job(message!(JobRequest { job_id, body })));
            call!(by, JobsClient.explain(message!(JobRequest { job_id, body })));
        }
        call!(by, DatasetsClient.list_job_files(message!(JobFilesRequest { job_id })));
        call!(by, TasksClient.get_inputs(message!(InputsRequest { job_id })));
        call!(by, TasksClient.await_jobs(message!(AwaitRequest { first: vec![job_id], jobs: vec![1] })));
        call!(by, LiveOutputClient.read_output(message!(OutputRequest { job_id })));
        let session = scene.cluster.job(job_id).await.session;
        call!(by, LiveOutputClient.read_output(message!(OutputRequest { job_id, attempt: 1, session, node: 1 })));
    }
    for &task_id in &scene.tasks {
        call!(by, JobsClient.get_task(message!(TaskRequest { task_id })));
        call!(by, JobsClient.notify(message!(NotifyRequest { task_id })));
        call!(by, DatasetsClient.list_datasets(message!(DatasetsRequest { task_id })));
        call!(by, DatasetsClient.list_dataset_files(message!(DatasetFilesRequest { task_id })));
        call!(by, FilesClient.list_files(message!(TaskRequest { task_id })));
        for step in ["work", "merge"] {
            call!(by, TasksClient.get_step_body(message!(StepBodyRequest { task_id, step: step.into() })));
        }
    }
    use v1::ListOrder::{ByShard, Complete, Newest, WithSteps};
    for order in [ByShard, Newest, Complete] {
        call!(by, JobsClient.list_jobs(v1::ListRequest::first_page(None, order, 0)));
    }
    for order in [ByShard, Newest, WithSteps] {
        call!(by, JobsClient.list_tasks(v1::ListRequest::first_page(None, order, 0)));
    }
    for tasks in [false, true] {
        call!(by, JobsClient.list_ended(message!(EndedRequest { tasks })));
    }
    for kind in kind::all().into_iter().chain(kind::PANDA) {
        call!(by, AdminClient.list_objects(message!(ObjectKey { kind: kind.into() })));
        call!(by, AdminClient.get_object(message!(ObjectKey { kind: kind.into(), name: "ann".into() })));
        call!(by, AdminClient.history(message!(ObjectKey { kind: kind.into(), name: "ann".into() })));
    }
    call!(by, EndsClient.await_stream(once(message!(AwaitFrame { job_ids: scene.jobs.clone() }))), first);
    call!(by, JobsClient.group_failures(message!(Selector {})));
    let keyed = message!(Selector { owner: "ann".into(), queue: "Q".into(), unique_key: "key".into() });
    call!(by, "unique_key", JobsClient.list_tasks(message!(ListRequest { selector: Some(keyed) })));
    call!(by, JobsClient.list_attempts(message!(ListRequest {})));
    call!(by, JobsClient.count_jobs(message!(CountRequest { by_owner: true })));
    call!(
        by,
        JobsClient
            .list_tasks(message!(ListRequest { selector: Some(message!(Selector { upstream: scene.tasks.clone() })) }))
    );
    call!(by, SchedulesClient.get_schedule(message!(ScheduleKey { owner: "ann".into(), name: SCHEDULE.into() })));
    call!(by, SchedulesClient.list_schedules(message!(ListSchedulesRequest {})));
    call!(by, AdminClient.audit(message!(AuditRequest {})));
    call!(by, AdminClient.cluster(message!(ClusterRequest {})));
    call!(by, AdminClient.list_workers(message!(WorkersRequest {})));
    call!(by, LoginClient.get_login_offer(message!(LoginOfferRequest {})));
    call!(by, AdminClient.dry_run(message!(DryRunRequest {})));
    call!(
        by,
        JobsClient.list_jobs(message!(ListRequest { selector: Some(message!(Selector { batch_job: "1".into() })) }))
    );
    let worker = Some(message!(LeaseRequest { queues: vec!["Q".into()], owner: "ann".into() }));
    call!(by, ProvisioningClient.demand(message!(DemandRequest { worker })));
    let without_content = async |reply| first(reply).await.map(drop);
    call!(by, BackupsClient.backup(message!(BackupRequest { shard: 1 })), without_content);
    let (from, to) = (vec![0x30].into(), vec![0x30, 0].into());
    call!(by, BackupsClient.read_uploads(message!(UploadRowsRequest { shard: 1, from, to })));
    by.replies
}

/// Another user's attempts to change ann's work or to build on it. The refusals must not quote it.
pub async fn change(scene: &Scene, token: &str) -> Replies {
    let mut by = Caller::new(scene, token).await;
    let work = |owner: &str, array: u32| {
        let spec = v1::TaskSpec { owner: owner.into(), ..task("R") };
        let submission_id = Submission::new(spec.clone()).id().to_vec().into();
        message!(SubmitRequest { submission_id, task: Some(spec), array })
    };
    // These calls come before the jobs may be moved to another queue.
    let reschedule =
        v1::ActRequest::new(v1::Selector::of_jobs([scene.jobs[4]]), Action::Reschedule(Default::default()));
    call!(by, "reschedule", JobsClient.act_on_jobs(reschedule), last);
    call!(by, FilesClient.put_file(once(message!(FileBytes { job_id: scene.jobs[1], attempt: 1, value: true }))));
    for &task_id in [0].iter().chain(&scene.tasks) {
        for queue in ["Q", "R"] {
            let mut worker = raw::Worker::open(&scene.cluster, token, raw::hello(rand::random(), 0)).await;
            by.record("WorkersClient.session", Ok(worker.lease(queue, task_id, 0).await));
        }
    }
    for &task_id in &scene.tasks {
        let act = |action| v1::ActRequest::new(v1::Selector::of_tasks([task_id]), action);
        call!(by, "move", JobsClient.act_on_jobs(act(Action::Move(v1::Move { queue: "R".into() }))), last);
        call!(by, "retry", JobsClient.act_on_jobs(act(Action::Retry(Default::default()))), last);
        let submission_id = work("", 1).submission_id;
        call!(by, JobsClient.extend(message!(ExtendRequest { submission_id, task_id, jobs: 1 })));
        call!(by, "retry", TasksClient.update_task(message!(UpdateTaskRequest { task_id, retry: true })));
        call!(
            by,
            "max_running",
            TasksClient.update_task(message!(UpdateTaskRequest { task_id, max_running: Some(0) }))
        );
        let plan = Some(message!(Plan { after: vec![task_id] }));
        call!(by, "plan", JobsClient.submit(v1::SubmitRequest { plan, ..work("", 1) }));
        let parent = Some(message!(Parent { task_id, jobs_per_job: 1 }));
        call!(by, "steps", JobsClient.submit(work("", 0).with_steps(message!(Steps { parent }))));
        call!(by, "rank", TasksClient.update_task(message!(UpdateTaskRequest { task_id, rank: Some(1) })));
    }
    call!(by, JobsClient.submit(work("ann", 1)));
    let mut unique = work("ann", 1);
    unique.task.as_mut().unwrap().unique_key = "key".into();
    call!(by, "unless_waiting", JobsClient.submit(v1::SubmitRequest { unless_waiting: true, ..unique }));

    let delete = v1::ActRequest::new(message!(Selector { owner: "ann".into() }), Action::Delete(Default::default()));
    call!(by, "delete", JobsClient.act_on_jobs(delete), last);
    let submissions = vec![message!(NumberedSubmission { request: Some(work("ann", 1)) })];
    call!(by, JobsClient.submit_stream(once(message!(SubmitFrame { submissions }))), first);

    let (owner, name) = (|| "ann".to_owned(), || SCHEDULE.to_owned());
    let template = v1::SubmitRequest { submission_id: Default::default(), ..work("ann", 1) };
    let task = Some(template);
    call!(by, SchedulesClient.put_schedule(message!(ScheduleSpec { name: name(), cron: "@daily".into(), task })));
    call!(by, SchedulesClient.pause_schedule(message!(PauseScheduleRequest { owner: owner(), name: name() })));
    call!(by, SchedulesClient.remove_schedule(message!(ScheduleKey { owner: owner(), name: name() })));
    let secrets = || message!(PutObjectRequest { kind: kind::PANDA_SECRETS.into(), name: owner() });
    call!(by, AdminClient.put_object(secrets()));
    call!(by, AdminClient.delete_object(secrets()));
    call!(
        by,
        ProvisioningClient
            .stop_workers(message!(StopWorkersRequest { name: scene.cluster.job(scene.jobs[0]).await.worker }))
    );
    let token = message!(WorkerTokenRequest { queues: vec!["Q".into()], lifetime_s: 60, owner: owner() });
    call!(by, "owner", ProvisioningClient.issue_worker_token(token));
    call!(by, ProvisioningClient.get_served_owner(message!(ServedOwnerRequest { queues: vec!["Q".into()] })));
    call!(
        by,
        ProvisioningClient
            .issue_worker_token(message!(WorkerTokenRequest { queues: vec!["Q".into()], lifetime_s: 60 }))
    );
    by.replies
}

/// The calls that need the name of ann's file. Not even she can delete it while its task exists.
pub async fn use_file(scene: &Scene, token: &str) -> Replies {
    let (mut by, name) = (Caller::new(scene, token).await, || scene.file.clone());
    call!(by, FilesClient.get_file(message!(FilePart { name: name() })), first);
    call!(by, FilesClient.delete_file(message!(FileView { name: name() })));
    call!(by, FilesClient.keep_file(message!(KeepRequest { name: name(), task_id: scene.tasks[0] })));
    by.replies
}

/// Fails if the API has a method that was not called.
pub fn assert_complete(replies: &Replies) {
    for file in std::fs::read_dir(checkout().join("client/proto/proto")).unwrap() {
        let (text, mut service) = (std::fs::read_to_string(file.unwrap().path()).unwrap(), "");
        for line in text.lines() {
            match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                ["service", name, ..] => service = name,
                ["rpc", name, ..] => {
                    let method = format!("{service}Client.{name}");
                    let is_called = replies.iter().any(|(made, _)| {
                        made.split(':').any(|made| made.replace('_', "").eq_ignore_ascii_case(&method))
                    });
                    assert!(is_called, "add a call of {service}.{name} to {}", file!());
                }
                _ => {}
            }
        }
    }
}
