//! Lets only one call at a time submit jobs under a task's name, where no shard can see to that.
//!
//! An object of the meta group claims the name during the call. If this claim expires, the node has stopped in between.
//! The next call for the name, or else the sweep, then cleans up.

use crate::http::reply::{Refusal, Reply};
use crate::job::steps;
use crate::limits::CALL_TIME;
use crate::service::PandaService;
use moso_proto::Code;
use moso_proto::object::kind;
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_uploads::{Hash, hex};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use std::time::Duration;

/// Time between attempts to get a claim that another call holds.
const PAUSE: Duration = Duration::from_millis(50);
/// How much longer than a call its claim lives, because nodes' clocks differ.
const MARGIN: Duration = Duration::from_secs(10);

struct Claim {
    object: String,
    /// The last call for this name ended without releasing its claim.
    was_left: bool,
}

/// The user and the task name that an object claims. `None`: the object is not a claim.
fn owner(map: &Map<String, Value>) -> Option<(&str, &str)> {
    Some((map.get("user")?.as_str()?, map.get("claims")?.as_str()?))
}

/// Makes a call that submits jobs for the user's task of this name, once no other such call is under way. If the call
/// fails, its jobs are killed.
pub async fn alone(service: &PandaService, user: &str, name: &str, call: impl Future<Output = Reply>) -> Reply {
    let claim = loop {
        match service.claim(user, name).await? {
            Some(claim) => break claim,
            None => tokio::time::sleep(PAUSE).await,
        }
    };
    let work = async {
        if claim.was_left {
            service.end_unlisted(user, name).await?;
        }
        call.await
    };
    let late = |_| {
        Err(Refusal {
            is_retryable: true,
            ..Refusal::new(format!("the submission did not complete within {CALL_TIME:?}"))
        })
    };
    let reply = tokio::time::timeout(CALL_TIME, work).await.unwrap_or_else(late);
    // A submission whose reply was lost may still arrive: then the claim expires, and the sweep looks again.
    let is_over = match &reply {
        Ok(_) => true,
        Err(refusal) => service.end_unlisted(user, name).await.is_ok() && !refusal.is_retryable,
    };
    match is_over && !claim.was_left {
        true => service.forget_later(kind::PANDA_FILE, claim.object),
        false => drop(service.put_claim(&claim.object, (user, name), Duration::ZERO, None).await),
    }
    reply
}

impl PandaService {
    fn is_held(&self, claim: &Map<String, Value>) -> bool {
        claim.get("expires_ms").and_then(Value::as_u64) > Some(self.now_ms())
    }

    /// Claims a name, unless somebody else does.
    async fn claim(&self, user: &str, name: &str) -> Result<Option<Claim>, Fault> {
        let hash: Hash = Sha256::digest(format!("{user}\n{}", cut(name, NAME_BYTES_MAX))).into();
        let object = format!("{}task-{}", steps::SUM, &hex(&hash)[..32]);
        let kept = self.object(kind::PANDA_FILE, &object).await?.unwrap_or_default();
        if self.is_held(&kept.map) {
            return Ok(None);
        }
        match self.put_claim(&object, (user, name), CALL_TIME + MARGIN, Some(kept.version)).await {
            Err(fault) if fault.code == Code::VersionMismatch => Ok(None),
            put => put.map(|()| Some(Claim { object, was_left: kept.version > 0 })),
        }
    }

    async fn put_claim(
        &self,
        object: &str,
        (user, name): (&str, &str),
        life: Duration,
        expected: Option<u64>,
    ) -> Result<(), Fault> {
        let claim = json!({"user": user, "claims": name, "expires_ms": self.now_ms() + life.as_millis() as u64});
        self.put(kind::PANDA_FILE, object, claim.as_object().expect("it is one"), expected, user).await
    }

    /// Cleans up after the calls that did not release their claims.
    pub async fn sweep_claims(&self) -> Result<(), Fault> {
        if !self.view().may_have(kind::PANDA_FILE) {
            return Ok(());
        }
        for (_, kept) in self.objects(kind::PANDA_FILE).await? {
            let Some((user, name)) = owner(&kept.map).filter(|_| !self.is_held(&kept.map)) else { continue };
            if let Some(claim) = self.claim(user, name).await? {
                self.end_unlisted(user, name).await?;
                self.forget(kind::PANDA_FILE, &claim.object).await?;
            }
        }
        Ok(())
    }

    /// Kills the jobs that a call for this name has submitted, but not recorded. Only a foreign task can have such jobs.
    async fn end_unlisted(&self, user: &str, name: &str) -> Result<(), Fault> {
        let Some(foreign) = self.foreign else { return Ok(()) };
        foreign.end_unlisted(self, user, name).await
    }
}
