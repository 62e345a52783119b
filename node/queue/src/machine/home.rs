//! Keeps unique keys and submission IDs unique while their home moves between shards. See `node/docs/homes.md`.

use super::Machine;
use super::submission_time_ms;
use crate::base::limits::{CLOCK_AHEAD_MAX_MS, DEDUP_WINDOW_MIN_MS, DEDUP_WINDOW_MS, HOME_PAGE_POINTS, JUMP_MS};
use crate::records::command::{Reply, Submit};
use crate::records::effect::Effects;
use crate::records::home::{
    Claim, Former, Home, HomeCommand, HomeFacts, HomeQuery, HomeReply, LiveKey, Rounds, Route, Stage,
};
use crate::records::origin::UniqueKey;
use moso_proto::homes::{Range, position};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// An ID that is further ahead of the shard's time gets a claim, ms. All submissions may have to ask for this long after a move.
const ID_AHEAD_MS: u64 = 1_000;

/// Collects the shards that have not been asked in a late enough round.
fn unasked(needed: impl Iterator<Item = (u16, u64)>, asked: &Rounds) -> Rounds {
    let mut missing = Rounds::new();
    for (shard, round) in needed.filter(|(shard, round)| asked.get(shard).is_none_or(|asked| asked < round)) {
        missing.entry(shard).and_modify(|known| *known = round.max(*known)).or_insert(round);
    }
    missing
}

impl Machine {
    pub fn home(&self) -> Option<&Home> {
        self.home.get(&())
    }

    /// The number of its [claims](Claim).
    pub fn claims(&self) -> usize {
        self.claims.len()
    }

    fn is_home_of(&self, point: u64) -> bool {
        self.home().is_some_and(|home| home.contains(position(point)))
    }

    fn claims_in(&self, points: RangeInclusive<u64>) -> impl Iterator<Item = &Claim> {
        let last = *points.end();
        self.claims.range((*points.start(), 0)..).map(|(_, claim)| claim).take_while(move |claim| claim.point <= last)
    }

    /// The claims of other shards at a point.
    fn foreign_claims(&self, point: u64) -> impl Iterator<Item = &Claim> {
        self.claims_in(point..=point).filter(|claim| claim.shard != self.shard.0)
    }

    pub(super) fn submit_at_home(&mut self, route: &Route, submit: &mut Submit, effects: &mut Effects) -> Reply {
        if let Some(reply) = self.repeated(&submit.submission, submit.content) {
            return reply;
        }
        let Some(home) = self.home().filter(|home| home.contains(position(route.point))) else {
            return Reply::Home(HomeReply::NotHome);
        };
        let (time_ms, has_key) = (submission_time_ms(&submit.submission), submit.unique_key().is_some());
        let former = home.former.iter().filter(|(shard, former)| time_ms <= former.until_ms && **shard != self.shard.0);
        let claims = self.foreign_claims(route.point).filter(|claim| has_key || time_ms <= claim.until_ms);
        let may_be_repeat =
            former.clone().next().is_some() || self.foreign_claims(route.point).any(|claim| time_ms <= claim.until_ms);
        let needed =
            former.map(|(shard, former)| (*shard, former.round)).chain(claims.map(|claim| (claim.shard, claim.round)));
        let missing = unasked(needed, &route.asked);
        if !missing.is_empty() {
            // Asking can take the key from a task, which must not happen for a submission that is refused anyway.
            let refusal =
                (route.unless_waiting && !may_be_repeat).then(|| self.check_submission(submit).err()).flatten();
            return refusal.map_or(Reply::Home(HomeReply::Ask(missing)), Reply::Refused);
        }
        let reply = if route.unless_waiting {
            self.submit_unless_waiting(submit, effects)
        } else {
            self.submit(submit, effects)
        };
        // Only the repeats of this ID will have to ask here, so a fast clock costs other clients nothing.
        if time_ms > self.now_ms.saturating_add(ID_AHEAD_MS) && matches!(reply, Reply::Submitted { .. }) {
            self.add_claim(Claim { point: route.point, shard: self.shard.0, round: 0, until_ms: time_ms });
        }
        reply
    }

    pub(super) fn change_home(&mut self, command: HomeCommand, effects: &mut Effects) -> Reply {
        // Only a damaged entry comes before the level, without which a shard does not store its round.
        if self.level() == 0 {
            return Reply::Home(HomeReply::NotHome);
        }
        match command {
            HomeCommand::Leave { epoch, range } => self.change_ranges((epoch, Stage::Left), |home| home.remove(range)),
            HomeCommand::Import { epoch, claims } => return Reply::Home(HomeReply::Shared(self.import(epoch, claims))),
            HomeCommand::Enter { epoch, range, former } => self.change_ranges((epoch, Stage::Entered), |home| {
                home.add(range);
                Former::merge(&mut home.former, former);
            }),
            HomeCommand::Forget { epoch, range } => {
                if self.advance_home((epoch, Stage::Forgotten)).is_gt() {
                    self.drop_claims(range, effects);
                }
            }
            HomeCommand::Claim { shard, round, keys, asked } => {
                return Reply::Home(self.claim(shard, round, &keys, &asked));
            }
            HomeCommand::Release { shard, round, points } => {
                points.into_iter().for_each(|point| self.release_claim((point, shard), round));
            }
            HomeCommand::Fence { round } => self.fence(round),
            HomeCommand::Ask { round, submission, content, key, unless_waiting } => {
                self.fence(round);
                return self.answer((&submission, content), key.as_ref(), unless_waiting);
            }
            HomeCommand::DropKey { task } => self.free_key(task),
        }
        Reply::Done
    }

    /// A claim names at most the round after the current one. Anything else would come from damage, and could exhaust them.
    fn fence(&mut self, round: u64) {
        self.rounds += u64::from(round > self.rounds);
    }

    /// Compares a step with the last one, and records it if it is later.
    fn advance_home(&mut self, step: (u64, Stage)) -> std::cmp::Ordering {
        let order = step.cmp(&self.home().map(|home| home.step).unwrap_or_default());
        if order.is_gt() {
            self.home.insert(Home { step, ..self.home().cloned().unwrap_or_default() });
        }
        order
    }

    /// Begins a new round, because a retry that was prepared before has checked its keys at another home.
    fn change_ranges(&mut self, step: (u64, Stage), change: impl FnOnce(&mut Home)) {
        if self.advance_home(step).is_gt() {
            change(self.home.edit(&()).expect("the step was just recorded"));
            self.rounds += 1;
        }
    }

    fn import(&mut self, epoch: u64, claims: Vec<Claim>) -> Vec<u64> {
        if self.advance_home((epoch, Stage::Importing)).is_lt() {
            return Vec::new();
        }
        claims.iter().for_each(|claim| self.add_claim(*claim));
        let is_shared = |point: &u64| {
            self.foreign_claims(*point).nth(1).is_some() || self.tasks.keys_in(*point..=*point).next().is_some()
        };
        claims.iter().map(|claim| claim.point).filter(is_shared).collect()
    }

    fn add_claim(&mut self, new: Claim) {
        let old = self.claims.get(&(new.point, new.shard)).copied().unwrap_or(new);
        self.claims.insert(Claim { round: old.round.max(new.round), until_ms: old.until_ms.max(new.until_ms), ..new });
    }

    /// Whether a claim stands for an ID that is not yet older than those which clients send now.
    fn is_for_recent_id(&self, claim: &Claim) -> bool {
        claim.until_ms > 0
            && (self.before_ms(DEDUP_WINDOW_MIN_MS)..=self.latest_believed_ms()).contains(&claim.until_ms)
    }

    /// Later times were recorded while the shard's own clock was wrong.
    fn latest_believed_ms(&self) -> u64 {
        self.now_ms.saturating_add(CLOCK_AHEAD_MAX_MS + JUMP_MS)
    }

    fn release_claim(&mut self, key: (u64, u16), round: u64) {
        let Some(&claim) = self.claims.get(&key).filter(|claim| claim.round <= round && !self.is_for_recent_id(claim))
        else {
            return;
        };
        self.claims.remove(&key);
        if claim.until_ms > 0
            && let Some(home) = self.home.edit(&())
        {
            Former::merge(&mut home.former, [(claim.shard, Former { until_ms: claim.until_ms, round: claim.round })]);
        }
    }

    pub(super) fn drop_claims(&mut self, range: Range, effects: &mut Effects) {
        let (first, last) = range.points().into_inner();
        self.claims.remove_range((first, 0)..(last, u16::MAX), effects);
    }

    fn claim(&mut self, shard: u16, round: u64, keys: &[Arc<UniqueKey>], asked: &Rounds) -> HomeReply {
        if !keys.iter().all(|key| self.is_home_of(key.point())) {
            return HomeReply::NotHome;
        }
        let others = keys.iter().flat_map(|key| self.foreign_claims(key.point())).filter(|claim| claim.shard != shard);
        let missing = unasked(others.map(|claim| (claim.shard, claim.round)), asked);
        if !missing.is_empty() {
            return HomeReply::Ask(missing);
        }
        let mut taken = Vec::new();
        for (index, key) in (0..).zip(keys) {
            let point = key.point();
            if let Some(task) = self.tasks.with_key(key) {
                taken.push((index, self.shard.id(task.seq)));
                continue;
            }
            // This is how the home asks itself.
            if let Some(own) = self.claims.get(&(point, self.shard.0)).filter(|_| shard != self.shard.0) {
                self.fence(own.round);
            }
            self.add_claim(Claim { point, shard, round: round.saturating_add(1), until_ms: 0 });
        }
        HomeReply::Taken(taken)
    }

    fn answer(&mut self, (id, content): (&[u8; 16], u64), key: Option<&Arc<UniqueKey>>, unless_waiting: bool) -> Reply {
        if let Some(reply) = self.repeated(id, content) {
            return reply;
        }
        if let Err(refusal) = self.check_id(id) {
            return Reply::Refused(refusal);
        }
        match key.and_then(|key| self.tasks.with_key(key)) {
            Some(task) if unless_waiting && self.has_started(&task) => self.free_key(task.seq),
            Some(task) => return Reply::Duplicate { task: task.seq, jobs: task.jobs },
            None => {}
        }
        Reply::Home(HomeReply::Unknown { round: self.rounds })
    }

    /// Drops the former homes whose IDs have all expired. Returns the time below which IDs must be refused from now on.
    pub(super) fn prune_former_homes(&mut self) -> u64 {
        let (old_ms, latest_ms) = (self.before_ms(DEDUP_WINDOW_MS), self.latest_believed_ms());
        // Such a time would make every submission ask for years.
        let is_wrong = |former: &Former| former.until_ms > latest_ms;
        let is_due = |former: &Former| former.until_ms < old_ms || is_wrong(former);
        if !self.home().is_some_and(|home| home.former.values().any(is_due)) {
            return 0;
        }
        let all = &mut self.home.edit(&()).expect("just looked at").former;
        all.values_mut().filter(|former| is_wrong(former)).for_each(|former| former.until_ms = latest_ms);
        let expired = all.extract_if(.., |_, former| former.until_ms < old_ms);
        expired.map(|(_, former)| former.until_ms + 1).max().unwrap_or(0)
    }

    pub fn read_home(&self, query: &HomeQuery) -> HomeFacts {
        let facts = HomeFacts { round: self.rounds, ..HomeFacts::default() };
        match *query {
            HomeQuery::Keys(ref points) => {
                let live = points.iter().flat_map(|&point| self.tasks.keys_in(point..=point)).map(|(_, key, seq)| {
                    LiveKey { key: key.clone(), task: self.shard.id(seq), created_ms: self.tasks.live(seq).created_ms }
                });
                let claims = points.iter().flat_map(|&point| self.claims_in(point..=point)).copied().collect();
                let is_home = points.iter().all(|&point| self.is_home_of(point));
                HomeFacts { is_home, live: live.collect(), claims, ..facts }
            }
            HomeQuery::Handover { range, from } => {
                let points = from.max(*range.points().start())..=*range.points().end();
                let own = || self.tasks.keys_in(points.clone()).map(|(point, ..)| point);
                let held = || self.claims_in(points.clone());
                let next = [page_end(own()), page_end(held().map(|claim| claim.point))].into_iter().flatten().min();
                let is_on_page = |claim: &Claim| next.is_none_or(|next| claim.point < next);
                let own = own().map(|point| Claim { point, shard: self.shard.0, round: 0, until_ms: 0 });
                let mut claims: Vec<Claim> = own.take_while(is_on_page).collect();
                claims.dedup();
                claims.extend(held().copied().take_while(is_on_page));
                claims
                    .iter_mut()
                    .filter(|claim| claim.shard == self.shard.0)
                    .for_each(|claim| claim.round = self.rounds);
                HomeFacts { claims, next, former: self.former_with_self(), ..facts }
            }
            HomeQuery::Claims { from } => {
                let held = || self.claims_in(from..=u64::MAX);
                let next = page_end(held().map(|claim| claim.point));
                let page = held().take_while(|claim| next.is_none_or(|next| claim.point < next));
                HomeFacts {
                    claims: page.filter(|claim| !self.is_for_recent_id(claim)).copied().collect(),
                    next,
                    ..facts
                }
            }
        }
    }

    fn former_with_self(&self) -> BTreeMap<u16, Former> {
        let mut former = self.home().map(|home| home.former.clone()).unwrap_or_default();
        // An ID that is further ahead has a claim, unless it came before the first handover or the time was set back.
        let has_claims = self.home().is_some_and(|home| home.step.1 != Stage::Importing) && self.jumps().era() == 0;
        let until_ms = self.latest_id_ms(if has_claims { ID_AHEAD_MS } else { CLOCK_AHEAD_MAX_MS });
        let until_ms = until_ms.max(former.get(&self.shard.0).map(|own| own.until_ms));
        let own = until_ms.map(|until_ms| (self.shard.0, Former { until_ms, round: self.rounds }));
        Former::merge(&mut former, own);
        former
    }
}

/// The first of these ascending points that belongs to the next page. Equal points share a page.
fn page_end(mut points: impl Iterator<Item = u64>) -> Option<u64> {
    let last = points.nth(HOME_PAGE_POINTS - 1)?;
    points.find(|point| *point > last)
}
