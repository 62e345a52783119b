//! Carries out an action on any number of jobs, and streams its progress.

mod ended;
mod token;

pub(super) use token::Token;

use super::JobsApi;
use crate::serve::status::{invalid, status};
use crate::shards::calls::RerunCall;
use moso_base::limits::SLOW_MAX;
use moso_proto::v1::bulk_request::Action as Requested;
use moso_proto::{Code, v1};
use moso_queue::Fault;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::control::retry::Retry;
use moso_queue::leader::control::{Tally, delete};
use moso_queue::leader::rights::Principal;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

const PROGRESS_EVERY: Duration = Duration::from_millis(50);

type Progress = Result<v1::BulkProgress, Status>;

/// A request that has been checked.
enum Bulk {
    Act(Act),
    Retry(Box<Retry>),
    Delete(v1::Selection, Box<RerunCall>),
}

impl Bulk {
    fn selection(&self) -> &v1::Selection {
        match self {
            Bulk::Act(act) => &act.selection,
            Bulk::Retry(retry) => &retry.act.selection,
            Bulk::Delete(selection, _) => selection,
        }
    }
}

impl JobsApi {
    pub(super) async fn bulk(
        &self,
        who: Principal,
        request: v1::BulkRequest,
    ) -> Result<ReceiverStream<Progress>, Fault> {
        let (token, (send, progress)) = (request.token.clone(), mpsc::channel(4));
        let bulk = self.check_bulk(&who, request).await?;
        if token.is_empty() {
            let token = self.begin(&who, bulk.selection()).await?.encode();
            let _ = send.try_send(Ok(v1::BulkProgress { token, ..v1::BulkProgress::default() }));
            return Ok(progress.into());
        }
        let (api, token) = (self.clone(), Token::decode(&token)?);
        let permit = self.bulk_actions.clone().try_acquire_owned().map_err(|_| self.full("bulk actions"))?;
        tokio::spawn(async move {
            api.report(&who, &bulk, &token, send).await;
            drop(permit);
        });
        Ok(progress.into())
    }

    async fn check_bulk(&self, who: &Principal, request: v1::BulkRequest) -> Result<Bulk, Fault> {
        let conditions = v1::Selection { selector: None, kind: request.kind, failure: request.failure };
        Ok(match request.action.ok_or_else(|| invalid("no action was specified"))? {
            Requested::Act(_) if !conditions.failure.is_empty() => {
                return Err(invalid("failed jobs have ended, so they can only be retried or deleted"));
            }
            Requested::Act(request) => Bulk::Act(self.check_act(who, request, conditions).await?),
            Requested::Again(request) => {
                Bulk::Retry(Retry::within(request, conditions, self.facts(who, &self.meta()))?.into())
            }
            Requested::Delete(request) => {
                let (selection, call) = delete::check_request(request, conditions, who)?;
                Bulk::Delete(selection, call.into())
            }
        })
    }

    async fn report(&self, who: &Principal, bulk: &Bulk, token: &Token, send: mpsc::Sender<Progress>) {
        let mut tally = Tally::default();
        let changed = tally.progress.clone();
        let progress = || v1::BulkProgress {
            token: token.encode(),
            changed: changed.load(Ordering::Relaxed),
            ..Default::default()
        };
        let until_stopped = async {
            while !*self.stopping.borrow() && send.send_timeout(Ok(progress()), SLOW_MAX).await.is_ok() {
                self.still_welcome(who)?;
                tokio::time::sleep(PROGRESS_EVERY).await;
            }
            Err(Fault::new(Code::Unavailable, "the action was interrupted: repeat it"))
        };
        let result = tokio::select! {
            result = self.carry_out(who, bulk, token, &mut tally) => result,
            stopped = until_stopped => stopped,
        };
        match bulk {
            Bulk::Act(act) => self.audit(who, act, &tally),
            Bulk::Retry(retry) => self.audit(who, &retry.act, &tally),
            Bulk::Delete(selection, call) => {
                self.audit_as(who, (&call.actor, "delete", call.dry_run), selection, &tally)
            }
        }
        let last = match result.and(tally.check()) {
            Ok(()) => Ok(v1::BulkProgress { result: Some(tally.retry_reply()), ..progress() }),
            Err(fault) => {
                let _ = send.send_timeout(Ok(progress()), SLOW_MAX).await;
                Err(status(fault, &self.meta()))
            }
        };
        let _ = send.send_timeout(last, SLOW_MAX).await;
    }

    async fn carry_out(&self, who: &Principal, bulk: &Bulk, token: &Token, tally: &mut Tally) -> Result<(), Fault> {
        match bulk {
            Bulk::Act(act) => self.act_on_all(who, act, token, tally).await,
            Bulk::Retry(retry) => self.retry_all(who, retry, token, tally).await,
            Bulk::Delete(selection, call) => self.delete_all(who, (selection, call), token, tally).await,
        }
    }
}
