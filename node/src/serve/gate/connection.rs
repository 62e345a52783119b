//! Closes the connections of clients that are silent, idle or slow.

use super::limiter::ConnectionPermit;
use super::{Gate, Reason};
use crate::net::tls::Caller;
use moso_base::clock::coalesce;
use moso_base::limits::{
    CALL_BEGIN_MAX, CONNECTION_CHECK, CONNECTION_IDLE_MAX, PAGE_CONNECTION_IDLE_MAX, SLOW_BYTES_PER_S, SLOW_MAX,
    TURN_BYTES,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{AcquireError, OwnedSemaphorePermit};
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

type Turn = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// A worker without jobs may read this often without a turn, and save up for this long. It closes a connection that does
/// not answer its probes within seconds, and a new one costs the node far more than the answer.
const FREE_TURN_EVERY: Duration = Duration::from_secs(2);
const FREE_TURNS_SAVED: Duration = Duration::from_secs(6);

/// How to tell whether a connection is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// gRPC: it is idle between calls.
    Calls,
    /// HTTP/1: it is idle while no bytes are read or written, and the node is not working on a request.
    Pages,
}

/// The state of a connection, shared with its calls.
pub struct Connection {
    gate: Arc<Gate>,
    kind: Use,
    caller: Caller,
    /// The socket owns it, because calls may outlive that.
    permit: OnceLock<Weak<ConnectionPermit>>,
    opened: Instant,
    /// Calls in progress.
    calls: AtomicU32,
    /// All calls so far.
    begun: AtomicU64,
    /// When the last call ended or bytes were last transferred, ms since the connection was opened.
    quiet_since_ms: AtomicU64,
    /// The connection carries the session of a worker that holds jobs, and need not wait for turns.
    earned: AtomicBool,
    /// The connection has carried a worker's session.
    has_session: AtomicBool,
    /// For each call: when the last part of its reply must have been read.
    untaken: Mutex<BTreeMap<u64, Instant>>,
}

impl Connection {
    pub fn new(gate: Arc<Gate>, kind: Use, caller: Caller) -> Arc<Connection> {
        Arc::new(Connection {
            gate,
            kind,
            caller,
            permit: OnceLock::new(),
            opened: Instant::now(),
            calls: AtomicU32::new(0),
            begun: AtomicU64::new(0),
            quiet_since_ms: AtomicU64::new(0),
            earned: AtomicBool::new(false),
            has_session: AtomicBool::new(false),
            untaken: Mutex::default(),
        })
    }

    /// The client's address and certificate.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Exempts the connection from turns, because its worker holds jobs.
    pub fn earn(&self) {
        if !self.earned.load(Relaxed) {
            self.earned.store(true, Relaxed);
        }
    }

    /// Gives the connection a few free turns, because a worker has opened its session.
    pub fn note_session(&self) {
        self.has_session.store(true, Relaxed);
    }

    /// See [`ConnectionPermit::exempt_from_address_limit`].
    pub fn exempt_from_address_limit(&self) {
        if let Some(permit) = self.permit.get().and_then(Weak::upgrade) {
            permit.exempt_from_address_limit();
        }
    }

    /// Begins a call, and returns its number on this connection.
    pub(super) fn begin(&self) -> u64 {
        self.calls.fetch_add(1, Relaxed);
        self.begun.fetch_add(1, Relaxed)
    }

    pub(super) fn end(&self, call: u64) {
        self.taken(call);
        self.calls.fetch_sub(1, Relaxed);
        self.touch();
    }

    /// A part of a reply was passed to the connection, which asks for the next one once the client has room for it.
    pub(super) fn gave(&self, call: u64, bytes: usize) {
        self.untaken.lock().insert(call, Instant::now() + time_for(bytes));
    }

    /// The connection asks for the next part.
    pub(super) fn taken(&self, call: u64) {
        self.untaken.lock().remove(&call);
    }

    fn touch(&self) {
        self.quiet_since_ms.store(self.opened.elapsed().as_millis() as u64, Relaxed);
    }

    /// `Err`: the reason to close the connection. `Ok`: when to check again.
    fn look(&self, now: Instant) -> Result<Instant, Reason> {
        let quiet_since = self.opened + Duration::from_millis(self.quiet_since_ms.load(Relaxed));
        let (reason, until) = match self.kind {
            Use::Pages if self.calls.load(Relaxed) > 0 => return Ok(coalesce(now + CONNECTION_CHECK)),
            Use::Pages => (Reason::Idle, quiet_since + PAGE_CONNECTION_IDLE_MAX),
            Use::Calls if self.calls.load(Relaxed) > 0 => match self.untaken.lock().values().min() {
                Some(&until) => (Reason::SlowReader, until),
                None => return Ok(coalesce(now + CONNECTION_CHECK)),
            },
            Use::Calls if self.begun.load(Relaxed) == 0 => (Reason::Silent, self.opened + CALL_BEGIN_MAX),
            Use::Calls => (Reason::Idle, quiet_since + CONNECTION_IDLE_MAX),
        };
        if now >= until { Err(reason) } else { Ok(until.min(coalesce(now + CONNECTION_CHECK))) }
    }
}

/// The time that a client has to send or to read `bytes`.
pub fn time_for(bytes: usize) -> Duration {
    SLOW_MAX + Duration::from_secs((bytes / SLOW_BYTES_PER_S) as u64)
}

/// A connection that fails once it must be closed.
pub struct Guarded<IO> {
    io: IO,
    connection: Arc<Connection>,
    _permit: Arc<ConnectionPermit>,
    look: Pin<Box<Sleep>>,
    /// When writing was blocked.
    stuck: Option<Instant>,
    /// Bytes that may be read before the next turn.
    credit: usize,
    turn: Option<Turn>,
    /// The free turns up to this time are used.
    free_until: Instant,
    ended: bool,
}

impl<IO> Guarded<IO> {
    pub fn io(&self) -> &IO {
        &self.io
    }

    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    pub fn new(io: IO, connection: Arc<Connection>, permit: ConnectionPermit) -> Self {
        let look = Box::pin(tokio::time::sleep_until(Instant::now() + CONNECTION_CHECK.min(CALL_BEGIN_MAX)));
        let permit = Arc::new(permit);
        connection.permit.get_or_init(|| Arc::downgrade(&permit));
        let free_until = connection.opened;
        Guarded { io, connection, _permit: permit, look, stuck: None, credit: 0, turn: None, free_until, ended: false }
    }

    /// Fails if the connection must be closed. Does nothing until the next check is due.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while !self.ended && self.look.as_mut().poll(context).is_ready() {
            let now = Instant::now();
            let stuck = self.stuck.map(|since| since + SLOW_MAX);
            let next = match stuck {
                Some(until) if now >= until => Err(Reason::SlowReader),
                _ => self.connection.look(now),
            };
            match next {
                Ok(next) => self.look.as_mut().reset(stuck.map_or(next, |until| next.min(until))),
                Err(reason) => {
                    self.connection.gate.refusals.count(reason);
                    self.ended = true;
                }
            }
        }
        if self.ended { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    fn needs_turn(&self) -> bool {
        self.credit == 0 && !self.connection.earned.load(Relaxed) && self.connection.gate.pace.is_behind()
    }

    fn has_free_turn(&self) -> bool {
        self.connection.has_session.load(Relaxed) && self.free_until <= Instant::now() + FREE_TURNS_SAVED
    }

    /// Whether the connection may read now. If not, it is woken when it may.
    fn may_read(&mut self, context: &mut Context<'_>) -> bool {
        // A connection may have become exempt while it waited, because it also asks for a turn when it only writes.
        if self.turn.is_none() && !self.needs_turn() || self.connection.earned.load(Relaxed) || self.has_free_turn() {
            self.turn = None;
            return true;
        }
        let turn = self.turn.get_or_insert_with(|| Box::pin(self.connection.gate.pace.turns().acquire_owned()));
        let Poll::Ready(turn) = turn.as_mut().poll(context) else { return false };
        if let Ok(turn) = turn {
            turn.forget();
        }
        self.turn = None;
        self.credit = TURN_BYTES;
        true
    }

    /// Keeps track of whether writing is blocked.
    fn wrote(&mut self, written: Poll<io::Result<usize>>, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        match &written {
            Poll::Pending if self.stuck.is_none() => {
                let now = Instant::now();
                self.stuck = Some(now);
                if self.look.deadline() > now + SLOW_MAX {
                    self.look.as_mut().reset(now + SLOW_MAX);
                }
                // Polls the timer again, so that it wakes this task.
                if let Err(error) = self.check(context) {
                    return Poll::Ready(Err(error));
                }
            }
            Poll::Ready(Ok(_)) => {
                self.stuck = None;
                if self.connection.kind == Use::Pages {
                    self.connection.touch();
                }
            }
            _ => {}
        }
        written
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Guarded<IO> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        if !self.may_read(context) {
            return Poll::Pending;
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(context, buf);
        match &read {
            Poll::Ready(_) => {
                let bytes = buf.filled().len() - before;
                // Only a read that finds data uses up a free turn.
                if self.needs_turn() && self.has_free_turn() {
                    (self.free_until, self.credit) =
                        (self.free_until.max(Instant::now()) + FREE_TURN_EVERY, TURN_BYTES);
                }
                self.credit = self.credit.saturating_sub(bytes);
                if self.connection.kind == Use::Pages && bytes > 0 {
                    self.connection.touch();
                }
            }
            // Later data needs another turn.
            Poll::Pending => self.credit = 0,
        }
        read
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Guarded<IO> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(context)?;
        let written = Pin::new(&mut self.io).poll_write(context, buf);
        self.wrote(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        let written = Pin::new(&mut self.io).poll_write_vectored(context, bufs);
        self.wrote(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

impl<IO> Connected for Guarded<IO> {
    type ConnectInfo = Arc<Connection>;

    fn connect_info(&self) -> Arc<Connection> {
        self.connection.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::super::limiter::ConnectionLimiter;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const NOBODY: Caller = Caller { address: None, certificate: None, certified_until_s: 0 };
    const SECOND: Duration = Duration::from_secs(1);

    fn connection(kind: Use) -> Arc<Connection> {
        Connection::new(Gate::new(1 << 20), kind, NOBODY)
    }

    /// The reason to close the connection this long after it was opened.
    fn after(connection: &Connection, time: Duration) -> Option<Reason> {
        connection.look(connection.opened + time).err()
    }

    #[test]
    fn a_connection_without_a_call_is_closed() {
        let connection = connection(Use::Calls);
        assert_eq!(connection.look(connection.opened), Ok(connection.opened + CALL_BEGIN_MAX.min(CONNECTION_CHECK)));
        assert_eq!(after(&connection, CALL_BEGIN_MAX), Some(Reason::Silent));
    }

    #[test]
    fn an_idle_connection_is_closed_unless_a_call_is_under_way() {
        let connection = connection(Use::Calls);
        let call = connection.begin();
        assert_eq!(after(&connection, 10 * CONNECTION_IDLE_MAX), None);
        connection.end(call);
        assert_eq!(after(&connection, CONNECTION_IDLE_MAX - SECOND), None);
        assert_eq!(after(&connection, CONNECTION_IDLE_MAX + SECOND), Some(Reason::Idle));
    }

    #[test]
    fn a_slow_reader_is_disconnected() {
        let connection = connection(Use::Calls);
        let (slow, other) = (connection.begin(), connection.begin());
        connection.gave(slow, 10 * SLOW_BYTES_PER_S);
        connection.gave(other, 1);
        connection.taken(other);
        let due = SLOW_MAX + 10 * SECOND;
        assert_eq!(after(&connection, due - SECOND), None);
        assert_eq!(after(&connection, due + SECOND), Some(Reason::SlowReader));
        connection.end(slow);
        assert_eq!(after(&connection, due + SECOND), None);
    }

    #[test]
    fn an_http_connection_without_traffic_is_closed() {
        let connection = connection(Use::Pages);
        assert_eq!(after(&connection, 15 * SECOND), None, "Prometheus asks every 15 s");
        assert_eq!(after(&connection, PAGE_CONNECTION_IDLE_MAX - SECOND), None);
        assert_eq!(after(&connection, PAGE_CONNECTION_IDLE_MAX), Some(Reason::Idle));
        connection.begin();
        assert_eq!(after(&connection, 10 * PAGE_CONNECTION_IDLE_MAX), None, "the node is working on a request");
    }

    #[tokio::test]
    async fn while_the_node_is_behind_a_worker_without_jobs_has_turns_for_its_probes() {
        let gate = Gate::new(1 << 20);
        let limiter = Arc::new(ConnectionLimiter::new(gate.clone(), 10, 10));
        let connection = Connection::new(gate.clone(), Use::Calls, NOBODY);
        let (near, mut far) = duplex(1 << 10);
        let mut guarded = Guarded::new(near, connection.clone(), limiter.enter(None).unwrap());
        gate.pace.begin_turns();
        let mut is_read = |guarded: &mut Guarded<_>| {
            futures::FutureExt::now_or_never(far.write_all(b"ping")).unwrap().unwrap();
            let mut read = || futures::FutureExt::now_or_never(guarded.read(&mut [0; 64])).is_some();
            [read(), read(), read()][0]
        };
        assert!(!is_read(&mut guarded));
        connection.note_session();
        assert!((0..4).all(|_| is_read(&mut guarded)));
        assert!(!(0..20).all(|_| is_read(&mut guarded)), "a flood still waits");
        guarded.free_until -= FREE_TURN_EVERY;
        assert!(is_read(&mut guarded));
    }

    #[tokio::test]
    async fn while_the_node_is_behind_only_workers_with_jobs_read_without_turns() {
        let gate = Gate::new(1 << 20);
        let limiter = Arc::new(ConnectionLimiter::new(gate.clone(), 10, 10));
        let connection = Connection::new(gate.clone(), Use::Calls, NOBODY);
        let (near, mut far) = duplex(1 << 10);
        let mut guarded = Guarded::new(near, connection.clone(), limiter.enter(None).unwrap());
        gate.pace.begin_turns();
        far.write_all(b"12345678").await.unwrap();
        let mut bytes = [0; 4];
        let read = futures::FutureExt::now_or_never(guarded.read(&mut bytes));
        assert!(read.is_none(), "it must wait for its turn");
        gate.pace.turns().add_permits(1);
        assert_eq!(guarded.read(&mut bytes).await.unwrap(), 4);
        // The same turn allows more.
        assert_eq!(guarded.read(&mut bytes).await.unwrap(), 4);
        assert!(futures::FutureExt::now_or_never(guarded.read(&mut bytes)).is_none());
        far.write_all(b"1234").await.unwrap();
        assert!(futures::FutureExt::now_or_never(guarded.read(&mut bytes)).is_none());
        let (near, mut far) = duplex(1 << 10);
        let mut earned = Guarded::new(near, connection.clone(), limiter.enter(None).unwrap());
        connection.earn();
        far.write_all(b"1234").await.unwrap();
        assert_eq!(earned.read(&mut bytes).await.unwrap(), 4);
        assert_eq!(limiter.connections(), 2);
    }
}
