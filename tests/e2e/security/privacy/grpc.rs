//! Calls every gRPC method.

use super::Replies;
use super::scene::{SCHEDULE, Scene};
use crate::common::{checkout, task};
use crate::security::raw;
use moso_client::Submission;
use moso_client::proto::object::kind;
use moso_client::v1::{
    self, admin_client::AdminClient, attempts_client::AttemptsClient, backups_client::BackupsClient,
    datasets_client::DatasetsClient, delegations_client::DelegationsClient, ends_client::EndsClient,
    files_client::FilesClient, jobs_client::JobsClient, live_output_client::LiveOutputClient,
    login_client::LoginClient, provisioning_client::ProvisioningClient, ranks_client::RanksClient,
    schedules_client::SchedulesClient, selections_client::SelectionsClient, sites_client::SitesClient,
    tasks_client::TasksClient, waiting_jobs_client::WaitingJobsClient, worker_tokens_client::WorkerTokensClient,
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

/// Records the reply to a call, optionally after passing it through a function.
macro_rules! call {
    ($caller:ident, $client:ident.$method:ident($message:expr) $(, $then:ident)?) => {
        Box::pin(async {
            let reply = $client::new($caller.channel.clone()).$method($caller.request($message)).await;
            $(let reply = $then(reply).await;)?
            $caller.record(concat!(stringify!($client), ".", stringify!($method)), reply);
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
        call!(by, RanksClient.get_rank(message!(TaskRequest { task_id })));
        call!(by, JobsClient.watch_task(message!(TaskRequest { task_id })), first);
        call!(by, JobsClient.notify(message!(NotifyRequest { task_id })));
        call!(by, DatasetsClient.list_datasets(message!(DatasetsRequest { task_id })));
        call!(by, DatasetsClient.list_dataset_files(message!(DatasetFilesRequest { task_id })));
        call!(by, FilesClient.list_files(message!(TaskRequest { task_id })));
        for step in ["work", "merge"] {
            call!(by, TasksClient.get_step_body(message!(StepBodyRequest { task_id, step: step.into() })));
        }
    }
    for cursor in ["", "newest", "attempts.0"] {
        call!(by, JobsClient.list_jobs(message!(ListRequest { cursor: cursor.into() })));
    }
    for cursor in ["", "newest"] {
        call!(by, JobsClient.list_tasks(message!(ListRequest { cursor: cursor.into() })));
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
    call!(by, SelectionsClient.list_selected_jobs(message!(SelectionPage {})));
    call!(by, SelectionsClient.list_selected_tasks(message!(SelectionPage {})));
    call!(by, SelectionsClient.group_failures(message!(Selection {})));
    call!(by, WaitingJobsClient.find_by_key(message!(KeyRequest { owner: "ann".into() })));
    call!(by, AttemptsClient.list_attempts(message!(ListAttemptsRequest {})));
    call!(by, JobsClient.count_jobs(message!(CountRequest { by_owner: true })));
    call!(by, TasksClient.find_tasks(message!(FindRequest {})));
    call!(by, TasksClient.find_downstream(message!(TaskIds { task_ids: scene.tasks.clone() })));
    call!(by, SchedulesClient.get_schedule(message!(ScheduleKey { owner: "ann".into(), name: SCHEDULE.into() })));
    call!(by, SchedulesClient.list_schedules(message!(ListSchedulesRequest {})));
    call!(
        by,
        DelegationsClient.get_schedule_author(message!(ScheduleKey { owner: "ann".into(), name: SCHEDULE.into() }))
    );
    call!(by, DelegationsClient.list_schedule_authors(message!(ListSchedulesRequest {})));
    call!(by, AdminClient.audit(message!(AuditRequest {})));
    call!(by, AdminClient.cluster(message!(ClusterRequest {})));
    call!(by, AdminClient.list_workers(message!(WorkersRequest {})));
    call!(by, LoginClient.get_login_offer(message!(LoginOfferRequest {})));
    call!(by, SitesClient.dry_run(message!(DryRunRequest {})));
    call!(by, SitesClient.find_by_batch_job(message!(BatchJobRequest { name: "1".into() })));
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
    call!(by, WaitingJobsClient.reschedule(message!(RescheduleRequest { job_id: scene.jobs[4] })));
    call!(by, FilesClient.put_file(once(message!(FileBytes { job_id: scene.jobs[1], attempt: 1, value: true }))));
    for &task_id in [0].iter().chain(&scene.tasks) {
        for queue in ["Q", "R"] {
            let mut worker = raw::Worker::open(&scene.cluster, token, raw::hello(rand::random(), 0)).await;
            by.record("WorkersClient.session", Ok(worker.lease(queue, task_id, 0).await));
        }
    }
    for &task_id in &scene.tasks {
        let selector = || Some(message!(Selector { tasks: vec![task_id] }));
        let action = Some(v1::act_request::Action::Move(v1::Move { queue: "R".into() }));
        call!(by, JobsClient.act(message!(ActRequest { selector: selector(), action })));
        call!(by, JobsClient.again(message!(AgainRequest { selector: selector() })));
        let submission_id = work("", 1).submission_id;
        call!(by, JobsClient.extend(message!(ExtendRequest { submission_id, task_id, jobs: 1 })));
        call!(by, TasksClient.amend(message!(AmendRequest { task_id, retry: true })));
        call!(by, TasksClient.set_max_running(message!(MaxRunningRequest { task_id })));
        let plan = Some(message!(Plan { after: vec![task_id] }));
        call!(by, JobsClient.submit_plan(message!(PlanRequest { request: Some(work("", 1)), plan })));
        let parent = Some(message!(Parent { task_id, jobs_per_job: 1 }));
        call!(by, TasksClient.submit_task(message!(TaskSubmission { work: Some(work("", 0)), parent })));
        call!(by, RanksClient.set_rank(message!(RankRequest { task_id, rank: 1 })));
    }
    call!(by, JobsClient.submit(work("ann", 1)));
    let mut unique = work("ann", 1);
    unique.task.as_mut().unwrap().unique_key = "key".into();
    call!(by, WaitingJobsClient.submit_unless_waiting(unique));

    let selection = v1::Selection::from(message!(Selector { owner: "ann".into() }));
    let mut delete = selection.bulk(v1::bulk_request::Action::Delete(Default::default()));
    let begun = last(SelectionsClient::new(by.channel.clone()).run_bulk(by.request(delete.clone())).await).await;
    delete.token = begun.ok().flatten().unwrap_or_default().token;
    call!(by, SelectionsClient.run_bulk(delete), last);
    let submissions = vec![message!(NumberedSubmission { request: Some(work("ann", 1)) })];
    call!(by, JobsClient.submit_stream(once(message!(SubmitFrame { submissions }))), first);

    let (owner, name) = (|| "ann".to_owned(), || SCHEDULE.to_owned());
    let template = v1::SubmitRequest { submission_id: Default::default(), ..work("ann", 1) };
    let task = Some(message!(TaskSubmission { work: Some(template) }));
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
    let token = Some(message!(WorkerTokenRequest { queues: vec!["Q".into()], lifetime_s: 60 }));
    call!(by, DelegationsClient.issue_owner_token(message!(OwnerTokenRequest { token, owner: owner() })));
    call!(by, DelegationsClient.get_served_owner(message!(ServedOwnerRequest { queues: vec!["Q".into()] })));
    call!(by, WorkerTokensClient.issue(message!(WorkerTokenRequest { queues: vec!["Q".into()], lifetime_s: 60 })));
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
                    let is_called = replies.iter().any(|(made, _)| made.replace('_', "").eq_ignore_ascii_case(&method));
                    assert!(is_called, "add a call of {service}.{name} to {}", file!());
                }
                _ => {}
            }
        }
    }
}
