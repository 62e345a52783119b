//! The service for schedules.

mod firing;

use super::lists::merge::Merge;
use super::{JobsApi, PAGE};
use crate::local_shards::calls::{GetSchedule, ListSchedules};
use crate::serve::api::caller::caller;
use crate::serve::api::check;
use crate::serve::status::invalid;
use moso_proto::v1::{self, schedules_server::Schedules};
use moso_proto::{Code, ShardId};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Start, Way};
use moso_queue::leader::schedules;
use moso_queue::records::schedule::{Change, Operator, Schedule, ScheduleKey};
use moso_queue::{Fault, Reply};
use prost::Message as _;
use tonic::{Request, Response, Status};

/// Maximum number of schedules on a page, which must fit into a message.
const PAGE_MAX: u32 = 1_000;
/// Number of shards that a list reads at a time.
const SHARDS_AT_ONCE: usize = 8;
/// Number of upcoming periods in the view of a single schedule.
const PERIODS_SHOWN: usize = 5;

type Answer<T> = Result<Response<T>, Status>;

#[moso_async_impl::async_impl]
impl Schedules for JobsApi {
    async fn put_schedule(&self, request: Request<v1::ScheduleSpec>) -> Answer<v1::ScheduleView> {
        let who = caller(&request)?;
        self.show_schedule(&who, self.declare_schedule(&who, request.into_inner()).await)
    }

    async fn get_schedule(&self, request: Request<v1::ScheduleKey>) -> Answer<v1::ScheduleView> {
        let (who, v1::ScheduleKey { owner, name }) = (caller(&request)?, request.into_inner());
        self.show_schedule(&who, self.schedule(&who, &owner, &name).await)
    }

    async fn list_schedules(&self, request: Request<v1::ListSchedulesRequest>) -> Answer<v1::ScheduleList> {
        let who = caller(&request)?;
        let views = |page: Vec<Schedule>| page.iter().map(|schedule| self.schedule_view(&who, schedule, 1)).collect();
        let page = self.schedule_page(request.into_inner()).await;
        self.answer(page.map(|(page, cursor)| v1::ScheduleList { schedules: views(page), cursor }))
    }

    async fn pause_schedule(&self, request: Request<v1::PauseScheduleRequest>) -> Answer<v1::ScheduleView> {
        let (who, v1::PauseScheduleRequest { owner, name, paused }) = (caller(&request)?, request.into_inner());
        let (verb, change) = if paused { ("pause", Change::Pause) } else { ("resume", Change::Resume) };
        let changed = async {
            let before = self.steer_schedule(&who, &owner, &name, verb, change).await?;
            // A period may have fired just before the change. The change stands even if this read fails.
            Ok(Schedule { paused, ..self.schedule(&who, &owner, &name).await.unwrap_or(before) })
        };
        self.show_schedule(&who, changed.await)
    }

    async fn remove_schedule(&self, request: Request<v1::ScheduleKey>) -> Answer<v1::ScheduleView> {
        let (who, v1::ScheduleKey { owner, name }) = (caller(&request)?, request.into_inner());
        self.show_schedule(&who, self.steer_schedule(&who, &owner, &name, "remove", Change::Remove).await)
    }
}

impl JobsApi {
    fn shard_of_schedule(&self, key: &ScheduleKey) -> ShardId {
        self.shard_of_key(&key.owner, &key.name)
    }

    fn schedule_view(&self, who: &Principal, schedule: &Schedule, periods: usize) -> v1::ScheduleView {
        schedules::view(schedule, self.shard_of_schedule(&schedule.key), who, self.clock.wall_ms(), periods)
    }

    fn show_schedule(&self, who: &Principal, schedule: Result<Schedule, Fault>) -> Answer<v1::ScheduleView> {
        self.answer(schedule.map(|schedule| self.schedule_view(who, &schedule, PERIODS_SHOWN)))
    }

    async fn schedule(&self, who: &Principal, owner: &str, name: &str) -> Result<Schedule, Fault> {
        let owner = check::name("owner", if owner.is_empty() { &who.user } else { owner })?;
        let call = GetSchedule { key: ScheduleKey::new(owner, check::name("name", name)?) };
        let found = self.router.query(self.shard_of_schedule(&call.key).0, &call).await?;
        found.ok_or_else(|| call.key.not_found().into())
    }

    async fn declare_schedule(&self, who: &Principal, spec: v1::ScheduleSpec) -> Result<Schedule, Fault> {
        let _reserved = self.reserve(spec.encoded_len())?;
        let now_ms = self.clock.wall_ms();
        let (key, mut definition) = schedules::define(spec, who, now_ms)?;
        // This task is never submitted. Admitting it checks the caller's rights and the template, and keeps the files.
        let task = schedules::task_for(&key, &definition, now_ms, now_ms, [0; 16])?;
        self.admit_scheduled(who, &key, task.clone()).await?;
        // Without these rights, the schedule outlasts its author's credentials.
        if matches!(definition.author.operator, Operator::Until(_)) && !self.needs_operator(who, &key, task).await {
            definition.author.operator = Operator::NotNeeded;
        }
        match self.change_schedule(who, &key, "put", Change::Put(definition.clone())).await {
            Ok(()) => self.schedule(who, &key.owner, &key.name).await,
            // A service that declares its schedules at every start must be able to restart while a disk is nearly full.
            Err(fault) if fault.code == Code::Busy => {
                let stored = self.schedule(who, &key.owner, &key.name).await.ok();
                stored.filter(|stored| stored.definition == definition).ok_or(fault)
            }
            Err(fault) => Err(fault),
        }
    }

    /// Pauses, resumes or removes a schedule, and returns it as it was before.
    async fn steer_schedule(
        &self,
        who: &Principal,
        owner: &str,
        name: &str,
        verb: &str,
        change: Change,
    ) -> Result<Schedule, Fault> {
        let schedule = self.schedule(who, owner, name).await?;
        let (owner, group) = (&*schedule.key.owner, &*schedule.definition.group);
        if !who.may_steer(owner, group) {
            let text = format!("user {} may not {verb} the schedule {name:?}: it belongs to {owner}", who.user);
            return Err(self.guard.forbid(who, "jobs of others", text));
        }
        if change == Change::Resume {
            let start = Start { way: Way::Release, owner, group, label: "", priority: None, share: None, queue: None };
            self.may_start(who, &self.meta(), &start, 0)?;
            schedules::submitter(&schedule, &self.meta(), self.clock.wall_ms())?;
        }
        self.change_schedule(who, &schedule.key, verb, change).await?;
        Ok(schedule)
    }

    async fn change_schedule(
        &self,
        who: &Principal,
        key: &ScheduleKey,
        verb: &str,
        change: Change,
    ) -> Result<(), Fault> {
        let command = schedules::command(key.clone(), change).to_bytes().into();
        if let Reply::Refused(refusal) = self.router.command(self.shard_of_schedule(key).0, command).await? {
            return Err(refusal.into());
        }
        if who.user != key.owner {
            self.guard.did(&who.user, verb, format!("schedule {} of {}", key.name, key.owner), "done".into());
        }
        Ok(())
    }

    /// Also returns the cursor of the next page.
    async fn schedule_page(&self, request: v1::ListSchedulesRequest) -> Result<(Vec<Schedule>, String), Fault> {
        let owner = check::name("owner", &request.owner)?;
        let from = match request.cursor.as_str() {
            "" => ScheduleKey::new(owner, ""),
            cursor => read_cursor(cursor)
                .filter(|key| owner.is_empty() || *key.owner == *owner)
                .ok_or_else(|| invalid("the cursor is not from this list of schedules: start again without one"))?,
        };
        let limit = if request.limit == 0 { PAGE } else { request.limit.min(PAGE_MAX) } as usize;
        let read = |shard: u16, count: usize| {
            let call = ListSchedules { from: from.clone(), one_owner: !owner.is_empty(), limit: count };
            async move { self.router.query(shard, &call).await }
        };
        let shards = (1..=self.router.node_state.shards.founding()).collect();
        // The extra schedule is the first of the next page.
        let merge =
            Merge::<Schedule> { shards, at_once: SHARDS_AT_ONCE, limit: limit + 1, order: |a, b| a.key.cmp(&b.key) };
        let mut page = merge.page(read).await?;
        let cursor = page.get(limit).map(|next| write_cursor(&next.key)).unwrap_or_default();
        page.truncate(limit);
        Ok((page, cursor))
    }
}

fn write_cursor(key: &ScheduleKey) -> String {
    format!("{}.{}{}", key.owner.len(), key.owner, key.name)
}

fn read_cursor(cursor: &str) -> Option<ScheduleKey> {
    let (length, names) = cursor.split_once('.')?;
    let (owner, name) = names.split_at_checked(length.parse().ok()?)?;
    Some(ScheduleKey::new(check::name("owner", owner).ok()?, check::name("name", name).ok()?))
}
