//! Decides which failed calls to retry, when, and on which node.

use crate::client::Client;
use crate::error::{Error, Result, Unreached};
use crate::net::pool::Node;
use futures::TryFutureExt as _;
use moso_proto::{Code, META_CODE, META_LEADER, META_LEASE, META_RETRY_AFTER};
use rand::RngExt;
use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};

/// Wait before the first retry. A few such waits cover a change of leader among healthy nodes.
const BACKOFF_INITIAL: Duration = Duration::from_millis(20);
/// Maximum wait, unless a node asks for more.
const BACKOFF_CEILING: Duration = Duration::from_secs(2);
/// Maximum number of redirects that are followed without waiting. More mean that the nodes disagree about the leader.
const REDIRECTS_MAX: u32 = 3;

tokio::task_local! {
    /// The job and attempt for which calls are made; see [`Job::with_lease`](crate::Job::with_lease).
    pub(crate) static LEASE: (u64, u32);
}

/// Exponential back-off with jitter: each wait is random, between half and all of the current step.
#[derive(Debug)]
pub(crate) struct Backoff {
    step: Duration,
}

impl Backoff {
    pub fn new() -> Self {
        Backoff { step: BACKOFF_INITIAL }
    }

    pub fn reset(&mut self) {
        self.step = BACKOFF_INITIAL;
    }

    pub fn wait(&mut self) -> Duration {
        let wait = self.step.mul_f64(rand::rng().random_range(0.5..=1.0));
        self.step = (self.step * 2).min(BACKOFF_CEILING);
        wait
    }
}

/// What to do after a failed attempt.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Do not retry.
    Final(Error),
    /// Retry at the leader.
    Moved { leader: String, error: Error },
    /// Retry later, on any node.
    Later(Error),
    /// Retry on another node.
    Transport(Unreached, String),
}

impl Failure {
    /// The node has not answered within this time.
    pub fn timeout(deadline: Duration) -> Self {
        Failure::Transport(Unreached::Timeout, format!("no answer within {deadline:?}"))
    }

    /// Interprets a status and its metadata. A status without a moso code comes from the transport or from a proxy.
    pub fn of(status: &Status, node: &str) -> Self {
        let meta = |key| status.metadata().get(key).and_then(|v| v.to_str().ok());
        let message = status.message().to_owned();
        let Some(code) = meta(META_CODE).and_then(|name| name.parse::<Code>().ok()) else {
            return Self::of_foreign(status, node, message);
        };
        let retry_after = meta(META_RETRY_AFTER).and_then(|v| v.parse().ok()).map(Duration::from_millis);
        let error = by_code(code, message, retry_after, node);
        match meta(META_LEADER) {
            Some(leader) if code.is_retryable() && leader != node => {
                Failure::Moved { leader: leader.to_owned(), error }
            }
            _ if code.is_retryable() => Failure::Later(error),
            _ => Failure::Final(error),
        }
    }

    fn of_foreign(status: &Status, node: &str, message: String) -> Self {
        use tonic::Code as Grpc;
        let refused = |code| Failure::Final(Error::Refused { code, message: message.clone() });
        match status.code() {
            Grpc::InvalidArgument | Grpc::FailedPrecondition => refused(Code::Invalid),
            Grpc::NotFound => refused(Code::NotFound),
            Grpc::OutOfRange => refused(Code::TooLarge),
            // What proxies written in Go say about the size of a message.
            Grpc::ResourceExhausted if message.contains("larger than max") => refused(Code::TooLarge),
            // Otherwise it means "too many requests".
            Grpc::ResourceExhausted => {
                Failure::Later(Error::Unavailable { code: Code::Busy, message, retry_after: None })
            }
            Grpc::PermissionDenied | Grpc::Unauthenticated => refused(Code::Forbidden),
            Grpc::Unimplemented | Grpc::DataLoss => Failure::Final(Error::Defect {
                node: node.to_owned(),
                message: format!("not a compatible moso node: {message}"),
            }),
            // tonic reports an expired deadline as a cancellation.
            Grpc::DeadlineExceeded | Grpc::Cancelled
                if status.code() != Grpc::Cancelled || message == tonic::TimeoutExpired(()).to_string() =>
            {
                Failure::Transport(Unreached::Timeout, "no answer within the call's deadline".into())
            }
            _ => Failure::Transport(Unreached::of_transport(&message), message),
        }
    }
}

/// The error for a code that a node returned.
pub(crate) fn by_code(code: Code, message: String, retry_after: Option<Duration>, node: &str) -> Error {
    match code {
        Code::Internal => Error::Defect { node: node.to_owned(), message },
        code if code.is_retryable() => Error::Unavailable { code, message, retry_after },
        code => Error::Refused { code, message },
    }
}

/// A call and its retries.
pub(crate) struct Tries<'a> {
    client: &'a Client,
    shard: Option<u16>,
    started: Instant,
    backoff: Backoff,
    attempt_began: Instant,
    preferred: Option<String>,
    /// The node for the next attempt, although the pool avoids it.
    forced: Option<Node>,
    redirects: u32,
    /// Whether the token was renewed because a node refused it.
    renewed: bool,
}

impl<'a> Tries<'a> {
    /// `shard`: the call must go to the leader of this shard; `None`: to any node.
    pub fn new(client: &'a Client, shard: Option<u16>) -> Self {
        let (started, backoff) = (Instant::now(), Backoff::new());
        Tries {
            client,
            shard,
            started,
            backoff,
            attempt_began: started,
            preferred: None,
            forced: None,
            redirects: 0,
            renewed: false,
        }
    }

    /// The node for the next attempt.
    pub fn node(&mut self) -> Node {
        self.attempt_began = Instant::now();
        let pool = self.client.pool();
        let leader = || Some(pool.leader(self.shard?)?.to_string());
        let preferred = self.preferred.take().or_else(leader);
        self.forced.take().unwrap_or_else(|| pool.pick(preferred.as_deref(), self.attempt_began))
    }

    /// Starts the retry budget again, for a long call that makes progress.
    pub fn renew_budget(&mut self) {
        (self.started, self.redirects) = (Instant::now(), 0);
        self.backoff.reset();
    }

    /// Tries this node first.
    pub fn prefer(&mut self, address: Option<String>) {
        self.preferred = address;
    }

    /// Waits until the next attempt, or returns the error if there will be none.
    pub async fn after(&mut self, failure: Failure, node: &str) -> Result<()> {
        let failure = match (failure, self.client.renewal()) {
            // The token may have expired while this machine slept.
            (Failure::Final(Error::Refused { code: Code::Unauthenticated, .. }), Some(renewal)) if !self.renewed => {
                match renewal.after_refusal().await {
                    Ok(()) => {
                        self.renewed = true;
                        return Ok(());
                    }
                    Err(error) if error.is_retryable() => Failure::Later(error),
                    Err(error) => Failure::Final(error),
                }
            }
            (failure, _) => failure,
        };
        let pool = self.client.pool();
        let now = Instant::now();
        let (error, wait) = match failure {
            Failure::Final(error) => return Err(error),
            Failure::Moved { leader, error } => {
                pool.set_leader(self.shard, &leader);
                self.redirects += 1;
                self.forced = pool.known(&leader).filter(|_| self.redirects > REDIRECTS_MAX);
                self.preferred = Some(leader);
                let wait = (self.redirects > REDIRECTS_MAX).then(|| self.backoff.wait());
                (error, wait.unwrap_or_default())
            }
            Failure::Later(error) => {
                pool.forget(now);
                let asked = error.retry_after().unwrap_or_default();
                (error, self.backoff.wait() + asked)
            }
            Failure::Transport(cause, reason) => {
                pool.mark_failed(node, self.attempt_began, now);
                pool.forget(now);
                let wait = (!pool.any_up(now)).then(|| self.backoff.wait());
                // After the wait, a node that fails quickly would count as up again, and the others would get no turn.
                self.forced = wait.map(|_| pool.pick(None, now));
                let addresses = pool.addresses().join(", ");
                let reason = if addresses == node { reason } else { format!("{node}: {reason}") };
                (Error::Unreachable { addresses, cause, reason }, wait.unwrap_or_default())
            }
        };
        if self.started.elapsed() + wait >= self.client.options().retry_budget {
            return Err(Box::pin(self.client.diagnose(error)).await);
        }
        tokio::time::sleep(wait).await;
        Ok(())
    }
}

impl Client {
    /// Calls the leader of `shard`, or any node, until there is a final answer or the retry budget is used up.
    /// `attempt` makes a single attempt at a node.
    pub(crate) async fn call<Q, T, F, Fut>(&self, shard: Option<u16>, request: Q, attempt: F) -> Result<T>
    where
        Q: Clone,
        F: Fn(Node, Request<Q>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        self.call_within(self.options().call_deadline, shard, request, attempt).await
    }

    /// Like [`call`](Self::call). Also returns whether there was an earlier attempt, which may have taken effect.
    pub(crate) async fn call_tracked<Q, T, F, Fut>(
        &self,
        shard: Option<u16>,
        request: Q,
        attempt: F,
    ) -> Result<(T, bool)>
    where
        Q: Clone,
        F: Fn(Node, Request<Q>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let attempts = AtomicU32::new(0);
        let counted = |node, call| {
            attempts.fetch_add(1, Relaxed);
            attempt(node, call)
        };
        let reply = self.call(shard, request, counted).await?;
        Ok((reply, attempts.load(Relaxed) > 1))
    }

    /// Like [`call`](Self::call), with this much time for each attempt.
    pub(crate) async fn call_within<Q, T, F, Fut>(
        &self,
        deadline: Duration,
        shard: Option<u16>,
        request: Q,
        attempt: F,
    ) -> Result<T>
    where
        Q: Clone,
        F: Fn(Node, Request<Q>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let with_metadata = |node| {
            let mut call = Request::new(request.clone());
            call.set_timeout(deadline);
            if let Ok(Ok(lease)) = LEASE.try_with(|(job, attempt)| format!("{job}.{attempt}").parse()) {
                call.metadata_mut().insert(META_LEASE, lease);
            }
            attempt(node, call).map_ok(Response::into_inner)
        };
        self.with_retries(deadline, shard, with_metadata).await
    }

    /// The same for attempts that are no gRPC calls of their own.
    pub(crate) async fn with_retries<T, Fut>(
        &self,
        deadline: Duration,
        shard: Option<u16>,
        attempt: impl Fn(Node) -> Fut,
    ) -> Result<T>
    where
        Fut: Future<Output = std::result::Result<T, Status>>,
    {
        self.check_has_cluster()?;
        self.refresh_when_due(None);
        let mut tries = Tries::new(self, shard);
        loop {
            let node = tries.node();
            let address = node.address.clone();
            let failure = match tokio::time::timeout(deadline, attempt(node)).await {
                Ok(Ok(response)) => {
                    self.pool().mark_up(&address);
                    return Ok(response);
                }
                Ok(Err(status)) => Failure::of(&status, &address),
                Err(_) => Failure::timeout(deadline),
            };
            tracing::debug!(node = %address, ?failure, "a request attempt failed");
            Box::pin(tries.after(failure, &address)).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: Code) -> Status {
        let mut status = Status::unavailable("why");
        let meta = status.metadata_mut();
        meta.insert(META_CODE, code.name().parse().unwrap());
        status
    }

    #[test]
    fn statuses_are_told_apart() {
        let failure = Failure::of(&status(Code::Invalid), "n:1");
        assert!(matches!(failure, Failure::Final(Error::Refused { .. })));
        let failure = Failure::of(&status(Code::Internal), "n:1");
        assert!(matches!(failure, Failure::Final(Error::Defect { .. })));
        let failure = Failure::of(&Status::unavailable("connection refused"), "n:1");
        assert!(matches!(failure, Failure::Transport(Unreached::Connection, _)));
        let failure = Failure::of(&Status::unimplemented("no"), "n:1");
        assert!(matches!(failure, Failure::Final(Error::Defect { .. })));
    }

    #[test]
    fn a_proxy_that_is_busy_is_asked_again() {
        let failure = Failure::of(&Status::resource_exhausted("too many requests"), "n:1");
        assert!(matches!(failure, Failure::Later(Error::Unavailable { code: Code::Busy, .. })));
        let size = Status::resource_exhausted("grpc: received message larger than max (5 vs. 4)");
        assert!(matches!(Failure::of(&size, "n:1"), Failure::Final(Error::Refused { code: Code::TooLarge, .. })));
        let failure = Failure::of(&status(Code::TooLarge), "n:1");
        assert!(matches!(failure, Failure::Final(Error::Refused { code: Code::TooLarge, .. })));
    }

    #[test]
    fn retry_after_and_leader_are_read() {
        let mut busy = status(Code::Busy);
        busy.metadata_mut().insert(META_RETRY_AFTER, "250".parse().unwrap());
        let Failure::Later(error) = Failure::of(&busy, "n:1") else {
            panic!("not later");
        };
        assert_eq!(error.retry_after(), Some(Duration::from_millis(250)));
        let mut moved = status(Code::NotLeader);
        moved.metadata_mut().insert(META_LEADER, "n:2".parse().unwrap());
        assert!(matches!(Failure::of(&moved, "n:1"), Failure::Moved { leader, .. } if leader == "n:2"));
        // A node that names itself as leader is not helpful: wait.
        assert!(matches!(Failure::of(&moved, "n:2"), Failure::Later(_)));
    }

    #[test]
    fn back_off_grows_to_its_ceiling() {
        let mut backoff = Backoff::new();
        let first = backoff.wait();
        assert!(first >= BACKOFF_INITIAL / 2 && first <= BACKOFF_INITIAL);
        for _ in 0..20 {
            assert!(backoff.wait() <= BACKOFF_CEILING);
        }
        assert!(backoff.wait() >= BACKOFF_CEILING / 2);
    }
}
