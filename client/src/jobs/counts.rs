//! Counts jobs without reading them.

use crate::net::stubs::jobs;
use crate::{Client, Code, Error, Result};
use moso_proto::v1::{CountReply, CountRequest, LiveCount, Selector};
use moso_proto::{JobStage, StateSet};
use std::collections::BTreeMap;

impl Client {
    async fn count_jobs(&self, request: CountRequest) -> Result<CountReply> {
        self.call(None, request, |node, call| async move { jobs(&node).count_jobs(call).await }).await
    }

    /// Counts jobs by their state, for each queue, kind, owner or share. It is cheap however many jobs there are.
    ///
    /// # Errors
    /// [`Code::Busy`] if unsuccessful jobs are asked for while the cluster indexes them after an upgrade.
    pub async fn count_live(&self, request: CountRequest) -> Result<Vec<LiveCount>> {
        let CountReply { counts, incomplete } = self.count_jobs(request).await?;
        if incomplete.is_empty() { Ok(counts) } else { Err(Error::Refused { code: Code::Busy, message: incomplete }) }
    }

    /// Counts the live and unsuccessful jobs of a queue. The rows are in the order of their kinds' names.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn count_kinds(&self, queue: &str) -> Result<CountReply> {
        let selector = Some(Selector { queue: queue.to_owned(), ..Selector::default() });
        let request = CountRequest { selector, by_kind: true, unsuccessful: true, ..CountRequest::default() };
        let mut reply = self.count_jobs(request).await?;
        reply.counts.sort_by(|a, b| a.kind.cmp(&b.kind));
        Ok(reply)
    }

    /// Counts those of the selected jobs for which the cluster has counters. Also returns a selector of the others, such
    /// as the finished ones, which only a list can count.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn count_stages(&self, whole: Selector) -> Result<(BTreeMap<JobStage, u64>, Option<Selector>)> {
        let mut selector = whole.clone();
        let mut words = match std::mem::take(&mut selector.states) {
            states if states.is_empty() => JobStage::ALL.map(JobStage::name).to_vec(),
            states => StateSet::parse(&states).map_err(|error| Error::invalid(error.to_string()))?.words(),
        };
        let Selector { queue, kind, owner, group, share, label, .. } = selector.clone();
        let is_whole_queue = [&owner, &group, &share, &label].iter().all(|name| name.is_empty());
        let has_counter = |stage: &JobStage| !stage.has_ended() || *stage != JobStage::Finished && is_whole_queue;
        let mut stages: Vec<_> =
            JobStage::ALL.into_iter().filter(|stage| words.contains(&stage.name()) && has_counter(stage)).collect();
        if stages.is_empty()
            || selector != (Selector { queue, kind, owner, group, share, label, ..Selector::default() })
        {
            return Ok((BTreeMap::new(), Some(whole)));
        }
        let unsuccessful = stages.iter().any(|stage| stage.has_ended());
        let request = CountRequest { selector: Some(selector.clone()), unsuccessful, ..Default::default() };
        let reply = self.count_jobs(request).await?;
        stages.retain(|stage| !stage.has_ended() || reply.incomplete.is_empty());
        words.retain(|word| stages.iter().all(|stage| stage.name() != *word));
        let row = reply.counts.into_iter().next().unwrap_or_default();
        let counts = stages.into_iter().filter_map(|stage| Some((stage, row.of(stage).filter(|jobs| *jobs > 0)?)));
        selector.states = words.iter().map(|&word| word.to_owned()).collect();
        Ok((counts.collect(), (!words.is_empty()).then_some(selector)))
    }
}
