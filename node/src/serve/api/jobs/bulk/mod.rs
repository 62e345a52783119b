//! Carries out an action on any number of jobs, and streams its progress.

mod ended;
mod token;

pub(super) use token::Token;

use super::JobsApi;
use crate::local_shards::calls::RetryCall;
use crate::serve::status::status;
use moso_base::limits::SLOW_MAX;
use moso_proto::v1::act_request::Action as Requested;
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

type Progress = Result<v1::ActProgress, Status>;

/// A request that has been checked.
enum Bulk {
    Act(Act),
    Retry(Box<Retry>),
    Delete(v1::Selector, Box<RetryCall>),
}

impl Bulk {
    fn selector(&self) -> &v1::Selector {
        match self {
            Bulk::Act(act) => &act.selector,
            Bulk::Retry(retry) => &retry.act.selector,
            Bulk::Delete(selector, _) => selector,
        }
    }
}

impl JobsApi {
    pub(super) async fn bulk(
        &self,
        who: Principal,
        mut request: v1::ActRequest,
    ) -> Result<ReceiverStream<Progress>, Fault> {
        let (send, progress) = mpsc::channel(4);
        let Some(selector) = self.resolve(&who, request.selector.take().unwrap_or_default()).await? else {
            let _ = send.try_send(Ok(v1::ActProgress { result: Some(Default::default()), ..Default::default() }));
            return Ok(progress.into());
        };
        let (token, prepares, dry_run) = (request.token.clone(), request.prepare, request.dry_run);
        let is_single = selector.jobs.len() + selector.tasks.len() == 1;
        let bulk = self.check_bulk(&who, v1::ActRequest { selector: Some(selector), ..request }).await?;
        let token = match &bulk {
            _ if !token.is_empty() => Token::decode(&token)?,
            // Asking the shards for their time would double the cost of cancelling a job.
            Bulk::Act(_) if !prepares && !dry_run => Token::default(),
            _ => self.begin(&who, bulk.selector()).await?,
        };
        if prepares {
            let _ = send.try_send(Ok(v1::ActProgress { token: token.encode(), ..Default::default() }));
            return Ok(progress.into());
        }
        let permit = (!is_single).then(|| self.bulk_actions.clone().try_acquire_owned()).transpose();
        let (api, permit) = (self.clone(), permit.map_err(|_| self.full("bulk actions"))?);
        tokio::spawn(async move {
            api.report(&who, &bulk, &token, send).await;
            drop(permit);
        });
        Ok(progress.into())
    }

    async fn check_bulk(&self, who: &Principal, request: v1::ActRequest) -> Result<Bulk, Fault> {
        Ok(match request.action {
            Some(Requested::Retry(_)) => Bulk::Retry(Retry::new(request, who)?.into()),
            Some(Requested::Delete(options)) => {
                let (selector, call) = delete::check_request(request, options, who)?;
                Bulk::Delete(selector, call.into())
            }
            _ => Bulk::Act(self.check_act(who, request).await?),
        })
    }

    async fn report(&self, who: &Principal, bulk: &Bulk, token: &Token, send: mpsc::Sender<Progress>) {
        let mut tally = Tally::default();
        let changed = tally.progress.clone();
        let progress = || v1::ActProgress {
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
            Bulk::Delete(selector, call) => self.audit_as(who, (&call.actor, "delete", call.dry_run), selector, &tally),
        }
        let last = match result.and(tally.check()) {
            Ok(()) => Ok(v1::ActProgress { result: Some(tally.into_reply()), ..progress() }),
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
            Bulk::Delete(selector, call) => self.delete_all(who, (selector, call), token, tally).await,
        }
    }
}
