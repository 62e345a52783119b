//! Creates, lists and changes schedules.

use super::info::ScheduleInfo;
use super::spec::ScheduleSpec;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::jobs::submit::Submission;
use crate::net::connector::Connection;
use crate::net::pool::Node;
use moso_proto::v1::schedules_client::SchedulesClient;
use moso_proto::v1::{
    ListSchedulesRequest, OverlapPolicy, PauseScheduleRequest, ScheduleKey, ScheduleView, SubmitReply, SubmitRequest,
};
use moso_proto::{Code, MESSAGE_BYTES_MAX};

/// The largest page of schedules that a node returns.
const PAGE: u32 = 1_000;

impl Client {
    /// Creates a schedule that submits this task periodically, or replaces the owner's schedule of the same name. A
    /// replaced schedule keeps its counters and stays paused if it was, so a service can call this at every start.
    ///
    /// # Errors
    /// [`Code::Invalid`] for a wrong cron expression or time zone, or a task with a start time,
    /// deadline, key or dependency.
    pub async fn put_schedule(&self, spec: ScheduleSpec, submission: Submission) -> Result<ScheduleInfo> {
        let mut task = submission.into_request()?;
        if let Some(task) = task.task.as_mut().filter(|task| task.owner.is_empty()) {
            task.owner = default_owner(self);
        }
        let put = |node: Node, call| async move { stub(&node).put_schedule(call).await };
        Ok(self.call(None, spec.into_request(task), put).await?.into())
    }

    /// A handle for the caller's schedule with this name. This does not contact the cluster.
    #[must_use]
    pub fn schedule(&self, name: impl Into<String>) -> ScheduleHandle {
        ScheduleHandle { client: self.clone(), key: ScheduleKey { owner: default_owner(self), name: name.into() } }
    }

    /// All schedules of one owner or of everybody, sorted by owner and name.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn schedules(&self, owner: Option<&str>) -> Result<Vec<ScheduleInfo>> {
        let (mut all, mut cursor) = self.schedule_page(owner, PAGE, None).await?;
        while cursor.is_some() {
            let (page, next) = self.schedule_page(owner, PAGE, cursor.as_deref()).await?;
            all.extend(page);
            cursor = next;
        }
        Ok(all)
    }

    /// A page of up to 1,000 [`schedules`](Self::schedules), and the cursor of the next page if there is one.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn schedule_page(
        &self,
        owner: Option<&str>,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<(Vec<ScheduleInfo>, Option<String>)> {
        let (owner, cursor) = (owner.unwrap_or_default().into(), cursor.unwrap_or_default().into());
        let list = |node: Node, call| async move { stub(&node).list_schedules(call).await };
        let page = self.call(None, ListSchedulesRequest { owner, limit, cursor }, list).await?;
        Ok((page.schedules.into_iter().map(Into::into).collect(), Some(page.cursor).filter(|next| !next.is_empty())))
    }
}

/// Refers to a schedule by its owner and name; see [`Client::schedule`].
#[derive(Clone)]
pub struct ScheduleHandle {
    client: Client,
    key: ScheduleKey,
}

impl std::fmt::Debug for ScheduleHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ScheduleHandle").field(&self.key.owner).field(&self.key.name).finish()
    }
}

impl ScheduleHandle {
    /// Refers to another user's schedule of this name instead. An empty owner means the caller.
    #[must_use]
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        let owner = owner.into();
        self.key.owner = if owner.is_empty() { default_owner(&self.client) } else { owner };
        self
    }

    /// The schedule's current state.
    ///
    /// # Errors
    /// [`Code::NotFound`] if there is no such schedule.
    pub async fn info(&self) -> Result<ScheduleInfo> {
        Ok(self.view().await?.into())
    }

    async fn view(&self) -> Result<ScheduleView> {
        let get = |node: Node, call| async move { stub(&node).get_schedule(call).await };
        self.client.call(None, self.key.clone(), get).await
    }

    /// Submits the schedule's task once, with the caller's rights. The schedule does not count it or wait for it.
    ///
    /// # Errors
    /// As for a submission, and [`Code::WrongState`] if the schedule allows no overlap and its last task has not ended.
    pub async fn run_now(&self) -> Result<SubmitReply> {
        let (client, view) = (&self.client, self.view().await?);
        let (name, last) = (&view.name, view.last_task_id);
        let mut template = template(&view, "run")?;
        if view.overlap() == OverlapPolicy::Skip
            && last > 0
            && client.task(last).await.is_ok_and(|task| task.ended_ms == 0)
        {
            let message = format!("the schedule {name:?} allows no overlap: wait for its task {last}, or kill it");
            return Err(Error::Refused { code: Code::WrongState, message });
        }
        let task = template.task.get_or_insert_default();
        task.name = format!("{}-manual", if task.name.is_empty() { name } else { &task.name });
        if view.expires_after_ms > 0 {
            let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            task.expires_at_ms = now_ms.saturating_add(view.expires_after_ms);
        }
        client.submit(template.try_into()?).await
    }

    /// Declares the schedule again as it is, with the caller's present rights. The caller becomes its author.
    ///
    /// # Errors
    /// As for [`info`](Self::info), and [`Code::Forbidden`] if the caller may not submit its task.
    pub async fn renew(&self) -> Result<ScheduleInfo> {
        let view = self.view().await?;
        let task = Some(template(&view, "renew")?);
        let ScheduleView { name, cron, time_zone, overlap, missed, expires_after_ms, .. } = view;
        let spec = moso_proto::v1::ScheduleSpec { name, cron, time_zone, overlap, missed, task, expires_after_ms };
        let put = |node: Node, call| async move { stub(&node).put_schedule(call).await };
        Ok(self.client.call(None, spec, put).await?.into())
    }

    /// Stops submitting tasks. Tasks that were already submitted continue.
    ///
    /// # Errors
    /// As for [`info`](Self::info), and [`Code::Forbidden`] if the caller may not change it.
    pub async fn pause(&self) -> Result<ScheduleInfo> {
        self.set_paused(true).await
    }

    /// Continues with the next period. Periods that passed during the pause get no task.
    ///
    /// # Errors
    /// The same as [`pause`](Self::pause).
    pub async fn resume(&self) -> Result<ScheduleInfo> {
        self.set_paused(false).await
    }

    /// Removes the schedule and returns its last state. Tasks that were already submitted continue.
    ///
    /// # Errors
    /// The same as [`pause`](Self::pause). If a reply is lost, the repeated call may report that the schedule is gone.
    pub async fn remove(&self) -> Result<ScheduleInfo> {
        let remove = |node: Node, call| async move { stub(&node).remove_schedule(call).await };
        Ok(self.client.call(None, self.key.clone(), remove).await?.into())
    }

    async fn set_paused(&self, paused: bool) -> Result<ScheduleInfo> {
        let ScheduleKey { owner, name } = self.key.clone();
        let pause = |node: Node, call| async move { stub(&node).pause_schedule(call).await };
        Ok(self.client.call(None, PauseScheduleRequest { owner, name, paused }, pause).await?.into())
    }
}

/// The schedule's task, in the name of its owner. Otherwise an operator would run the owner's code under their own name.
fn template(view: &ScheduleView, verb: &str) -> Result<SubmitRequest> {
    let mut template = view.task.clone().ok_or_else(|| Error::Refused {
        code: Code::Forbidden,
        message: format!("you may not {verb} the schedule {:?}: it belongs to {}", view.name, view.owner),
    })?;
    template.task.get_or_insert_default().owner.clone_from(&view.owner);
    Ok(template)
}

/// Empty with TLS, because the cluster then knows the caller.
pub(crate) fn default_owner(client: &Client) -> String {
    if client.options().tls.is_none() { client.options().author.clone() } else { String::new() }
}

fn stub(node: &Node) -> SchedulesClient<Connection> {
    SchedulesClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
