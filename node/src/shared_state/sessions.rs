//! Worker sessions connected to this node.

pub mod reads;

use crate::model::hints::WorkerSignal;
use moso_proto::v1::{Leave, OutputChunk, OutputRequest};
use moso_queue::Fault;
use parking_lot::Mutex;
use reads::OutputRead;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// A message to a worker's stream.
#[derive(Debug)]
pub enum Push {
    Signal(WorkerSignal),
    /// The worker should connect to another node.
    Drain,
    /// Somebody has asked the worker to end.
    Leave(Leave),
    /// Somebody wants the output of one of its jobs.
    Read(Box<OutputRead>),
}

/// How long a worker may take to answer a read of output. It answers from memory.
pub const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum messages queued for a worker's stream. More are dropped, and repeated in the reply to the next heartbeat.
pub const PUSHES: usize = 1_024;

/// Maximum open streams. Each is a worker or a pilot farm, and costs a task and about 10 KiB.
pub const STREAMS_MAX: usize = 200_000;

struct Stream {
    ticket: u64,
    pushes: mpsc::Sender<Push>,
    opened: Instant,
    /// A stream is asked to move only once, because a program may collect the frames that it does not handle.
    is_dismissed: bool,
    /// When its worker was last found busy with jobs of shards that are led here.
    local_work_at: Option<Instant>,
}

#[derive(Default)]
struct Open {
    /// The newest stream of each session.
    sessions: BTreeMap<u64, Stream>,
    /// Tickets issued so far.
    tickets: u64,
    /// Number of open streams. Several may belong to one session.
    streams: usize,
    draining: bool,
}

#[derive(Default)]
pub struct Sessions {
    open: Mutex<Open>,
}

impl Sessions {
    /// Registers a new stream of a session. Older streams of it get no more messages. Returns the stream's ticket, or
    /// `None` if [`STREAMS_MAX`] are open.
    pub fn open(&self, session: u64, pushes: mpsc::Sender<Push>) -> Option<u64> {
        let mut open = self.open.lock();
        if open.streams >= STREAMS_MAX {
            return None;
        }
        if open.draining {
            let _ = pushes.try_send(Push::Drain);
        }
        open.streams += 1;
        open.tickets += 1;
        let ticket = open.tickets;
        let stream = Stream { ticket, pushes, opened: Instant::now(), is_dismissed: false, local_work_at: None };
        open.sessions.insert(session, stream);
        Some(ticket)
    }

    /// Removes a stream that has ended.
    pub fn close(&self, session: u64, ticket: u64) {
        let mut open = self.open.lock();
        open.streams -= 1;
        if open.sessions.get(&session).is_some_and(|stream| stream.ticket == ticket) {
            open.sessions.remove(&session);
        }
    }

    /// Sends a message to a worker. `false`: its session is not connected here.
    pub fn tell(&self, signal: &WorkerSignal) -> bool {
        self.push(signal.session, Push::Signal(*signal))
    }

    /// Like [`tell`](Self::tell), for any message.
    pub fn push(&self, session: u64, push: Push) -> bool {
        self.open.lock().sessions.get(&session).map(|stream| stream.pushes.try_send(push)).is_some()
    }

    /// Asks the worker with the request's session for output. It counts as unreachable unless it is connected here.
    pub async fn read_output(&self, request: OutputRequest) -> Result<OutputChunk, Fault> {
        let (reply, answer) = oneshot::channel();
        self.push(request.session, Push::Read(Box::new(OutputRead { request, reply })));
        match tokio::time::timeout(READ_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Ok(OutputChunk::default()),
        }
    }

    /// Tells all workers, and those that connect later, that the node is stopping.
    pub fn drain(&self) {
        let mut open = self.open.lock();
        open.draining = true;
        for Stream { pushes, .. } in open.sessions.values() {
            let _ = pushes.try_send(Push::Drain);
        }
    }

    /// Notes that a worker is busy with jobs of shards that are led here.
    pub fn note_local_work(&self, session: u64) {
        if let Some(stream) = self.open.lock().sessions.get_mut(&session) {
            stream.local_work_at = Some(Instant::now());
        }
    }

    /// Asks up to `most` workers that have been connected for `stay` to move to another node, if `may_ask` agrees for
    /// their session. Returns these sessions. `spares_busy`: not those with [local work](Self::note_local_work) within
    /// `stay`, which would be advised to come back.
    pub fn dismiss(&self, most: usize, stay: Duration, spares_busy: bool, may_ask: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut open, now) = (self.open.lock(), Instant::now());
        let due = open.sessions.iter_mut().filter(|(session, stream)| {
            let since = stream.local_work_at.filter(|_| spares_busy).unwrap_or(stream.opened);
            !stream.is_dismissed && since + stay <= now && may_ask(**session)
        });
        let ask = |(session, stream): (&u64, &mut Stream)| {
            stream.is_dismissed = stream.pushes.try_send(Push::Drain).is_ok();
            stream.is_dismissed.then_some(*session)
        };
        due.take(most).filter_map(ask).collect()
    }

    pub fn len(&self) -> usize {
        self.open.lock().sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signal(session: u64) -> WorkerSignal {
        WorkerSignal { session, job: 1, attempt: 1, gone: false }
    }

    #[test]
    fn signals_go_to_the_newest_stream_of_a_session() {
        let sessions = Sessions::default();
        let open = || {
            let (send, signals) = mpsc::channel(4);
            (sessions.open(7, send).unwrap(), signals)
        };
        let (first, mut old) = open();
        let (second, _) = open();
        sessions.close(7, second);
        assert!(!sessions.tell(&signal(7)));
        let (third, mut new) = open();
        // The first stream ends last, when it no longer belongs to the session.
        sessions.close(7, first);
        assert!(sessions.tell(&signal(7)));
        assert!(matches!(new.try_recv(), Ok(Push::Signal(_))));
        assert!(old.try_recv().is_err());
        sessions.close(7, third);
        assert!(sessions.is_empty());
    }

    #[test]
    fn who_comes_while_the_node_stops_is_told_at_once() {
        let sessions = Sessions::default();
        let (send, mut early) = mpsc::channel(4);
        sessions.open(1, send).unwrap();
        sessions.drain();
        let (send, mut late) = mpsc::channel(4);
        sessions.open(2, send).unwrap();
        assert!(matches!(early.try_recv(), Ok(Push::Drain)));
        assert!(matches!(late.try_recv(), Ok(Push::Drain)));
    }

    #[test]
    fn a_stream_is_dismissed_once_and_not_while_it_is_new() {
        let sessions = Sessions::default();
        let (send, pushed) = mpsc::channel(8);
        (1..=4).for_each(|session| assert!(sessions.open(session, send.clone()).is_some()));
        assert!(sessions.dismiss(2, Duration::from_secs(3_600), false, |_| true).is_empty());
        assert_eq!(
            [2; 3].map(|most| sessions.dismiss(most, Duration::ZERO, false, |session| session != 2)),
            [vec![1, 3], vec![4], vec![]]
        );
        assert_eq!(pushed.len(), 3);
    }

    #[test]
    fn a_worker_with_local_work_is_spared_unless_all_must_leave() {
        let (sessions, stay) = (Sessions::default(), Duration::from_secs(60));
        let (send, _pushed) = mpsc::channel(8);
        (1..=2).for_each(|session| assert!(sessions.open(session, send.clone()).is_some()));
        sessions.open.lock().sessions.values_mut().for_each(|stream| stream.opened -= stay);
        sessions.note_local_work(1);
        assert_eq!(sessions.dismiss(2, stay, true, |_| true), [2]);
        assert_eq!(sessions.dismiss(2, stay, false, |_| true), [1]);
    }

    #[test]
    fn streams_are_counted_also_when_they_are_of_one_session() {
        let sessions = Sessions::default();
        let (send, _words) = mpsc::channel(4);
        let first = sessions.open(1, send.clone());
        (1..STREAMS_MAX).for_each(|_| assert!(sessions.open(1, send.clone()).is_some()));
        assert_eq!(sessions.open(2, send.clone()), None);
        sessions.close(1, first.unwrap());
        assert!(sessions.open(2, send).is_some());
    }
}
