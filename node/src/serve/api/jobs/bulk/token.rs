//! What a client keeps while a bulk action runs, so that any node can continue it without changing a job twice.

use crate::local_shards::calls::{GetTime, RetryCall};
use crate::serve::api::jobs::JobsApi;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use bytes::Bytes;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Filter;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// If a shard does not tell its time this soon, the node's own is used, so that the action can begin with the others.
const TIME_WAIT: Duration = Duration::from_secs(2);

/// A token only narrows an action, so it needs no protection from the client.
#[derive(Default)]
pub struct Token {
    /// For each shard, the first time after the action began.
    began_ms: BTreeMap<u16, u64>,
    /// The shard and number from which live jobs are still to be changed.
    live_from: Mutex<(u16, u64)>,
}

impl Token {
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(&(&self.began_ms, *self.live_from.lock())).expect("numbers encode into memory").into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Token, Fault> {
        let (began_ms, live_from) =
            postcard::from_bytes(bytes).map_err(|_| invalid("the token was not returned by a previous request"))?;
        Ok(Token { began_ms, live_from: Mutex::new(live_from) })
    }

    /// A shard that was added since has nothing from before.
    pub fn began_ms(&self, shard: u16) -> Option<u64> {
        (!self.began_ms.is_empty()).then(|| self.began_ms.get(&shard).copied().unwrap_or(0))
    }

    /// `None`: the shard is done.
    pub fn live_from(&self, shard: u16) -> Option<u64> {
        let (current, from) = *self.live_from.lock();
        (shard >= current).then_some(if shard == current { from } else { 0 })
    }

    pub fn set_live_from(&self, shard: u16, next: Option<u64>) {
        *self.live_from.lock() = next.map_or((shard + 1, 0), |next| (shard, next));
    }

    /// Narrows a call to the jobs that meet the filter's conditions and had ended when the action began.
    pub fn call_for(&self, shard: u16, call: &RetryCall, filter: &Filter) -> RetryCall {
        let ended_ms = call.ended_ms.start..call.ended_ms.end.min(self.began_ms(shard).unwrap_or(u64::MAX));
        // The call has the conditions on the ending itself, because it corrects times for clocks that were set back.
        let only = Filter { jobs: Vec::new(), tasks: Vec::new(), ending: None, ..filter.clone() };
        RetryCall { only, ended_ms, ..call.clone() }
    }
}

impl JobsApi {
    pub(in crate::serve::api::jobs) async fn begin(
        &self,
        who: &Principal,
        selector: &v1::Selector,
    ) -> Result<Token, Fault> {
        let shards = self.scope_of(selector, Of::Jobs, who).await?.filters.into_keys();
        let ask = async |shard| match tokio::time::timeout(TIME_WAIT, self.router.query(shard, &GetTime {})).await {
            Ok(Ok(now_ms)) => (shard, now_ms + 1),
            _ => (shard, self.clock.wall_ms()),
        };
        Ok(Token {
            began_ms: futures::future::join_all(shards.map(ask)).await.into_iter().collect(),
            ..Token::default()
        })
    }
}
