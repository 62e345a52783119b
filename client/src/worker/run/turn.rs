//! What a worker sends to its node, and when: heartbeats, results and requests for jobs.

use super::{HEARTBEAT_IDLE, RECALL_TIMEOUT, Run};
use crate::limits::{FRAME_RESULTS_BYTES, FRAMES_QUEUED_MAX, UNACKED_MAX};
use crate::session::{Turn, in_one_frame, leading};
use moso_proto::v1::{Heartbeat, LeaseRequest};
use rand::RngExt;
use std::time::{Duration, Instant};

/// How long a result waits for others to share its frame, as long as other jobs are running.
const LINGER: Duration = Duration::from_millis(2);
/// The same while prefetched jobs keep the slots busy.
const LINGER_PREFETCHED: Duration = Duration::from_millis(50);
/// The next turn waits until the stream has room for this many frames.
const ROOM_MIN: usize = 4;
/// How long to wait before checking for room in the stream again.
const ROOM_WAIT: Duration = Duration::from_millis(10);
/// Results wait while this many bytes of others are unacknowledged. A new stream must have room for all of those, or the
/// loop would wait for it and send no heartbeats.
const SENT_BYTES_MAX: usize = FRAMES_QUEUED_MAX / 2 * FRAME_RESULTS_BYTES;
/// A long sleep for when something else always wakes the loop.
const IDLE: Duration = Duration::from_secs(3600);
/// A node refuses a heartbeat with more jobs.
const HEARTBEAT_JOBS_MAX: usize = 100_000;
/// Random deviation from the heartbeat interval, so that workers do not send at the same time.
const JITTER: f64 = 0.1;

impl Run {
    /// When the loop must wake up next.
    pub(super) fn wake_at(&self, now: Instant) -> Instant {
        let mut wake = now + IDLE;
        let mut due = |at: Instant| wake = wake.min(at);
        self.held
            .fence_at()
            .into_iter()
            .chain(self.held.next_deadline())
            .chain(self.held.stuck_at(now))
            .chain(self.abort_at)
            .chain(self.advice.handover_end())
            .chain(self.prefetch.deadline())
            .chain(self.withheld.deadline())
            .chain(self.delayed.front().map(|(at, _)| *at))
            .for_each(&mut due);
        self.worker.lifetime.next().into_iter().for_each(|(at, _)| due(at));
        if let Some(at) = self.recalled_at
            && self.session.awaits_lease()
            && at + RECALL_TIMEOUT > now
        {
            due(at + RECALL_TIMEOUT);
        }
        if self.connecting.is_some() {
            return wake;
        }
        self.doubt.leave_at().into_iter().chain(self.move_at).for_each(&mut due);
        if self.session.room() < ROOM_MIN {
            due(now + ROOM_WAIT);
            return wake;
        }
        if self.beats() {
            due(self.heartbeat_at);
        }
        self.status_at.into_iter().for_each(&mut due);
        if self.session.has_output() {
            due(now);
        }
        if self.session.wants_again() {
            due(self.again_at);
        }
        match self.results_since {
            // While results must wait, only an acknowledgement helps.
            Some(since) if self.may_send_results() => due(since + self.linger()),
            None if self.wants_jobs() => due(self.ask_at()),
            _ => {}
        }
        wake
    }

    fn linger(&self) -> Duration {
        if self.prefetch.len() > 0 && !self.wants_jobs() { LINGER_PREFETCHED } else { LINGER }
    }

    fn wants_jobs(&self) -> bool {
        !self.is_draining()
            && self.advice.handover_end().is_none()
            && (self.offers_more || !self.session.awaits_lease())
            && (self.ahead() > 0 || self.prefetch.len() == 0 && self.free().is_some())
            && self.session.unacked() < UNACKED_MAX / 2
            && self.session.unacked_bytes() < SENT_BYTES_MAX / 2
    }

    fn may_send_results(&self) -> bool {
        self.session.unacked() < UNACKED_MAX && self.session.unacked_bytes() < SENT_BYTES_MAX && !self.keeps_results()
    }

    /// How many results the session and its stream take without waiting.
    fn results_to_send(&self) -> usize {
        if !self.may_send_results() {
            return 0;
        }
        let (count_max, bytes_max) =
            (UNACKED_MAX - self.session.unacked(), SENT_BYTES_MAX - self.session.unacked_bytes());
        let allowed = &self.results[..leading(&self.results, count_max, bytes_max)];
        let (mut count, mut room) = (0, self.session.room());
        while count < allowed.len() && room >= ROOM_MIN {
            count += in_one_frame(&allowed[count..]);
            room -= 1;
        }
        count
    }

    fn ask_at(&self) -> Instant {
        // If the new jobs will probably end at once, one frame can carry their results and a request for all slots.
        let expects_results = self.last_run_time <= LINGER && !self.held.is_empty() && self.prefetch.len() == 0;
        let results_at = expects_results.then(|| self.leased_at + LINGER);
        self.restraint.until().into_iter().chain(results_at).fold(self.lease_after, Instant::max)
    }

    /// Whether heartbeats are needed.
    pub(super) fn beats(&self) -> bool {
        !self.held.is_empty() || self.has_results() || self.session.settles()
    }

    pub(super) async fn send_turn(&mut self, now: Instant) {
        if self.connecting.is_some() {
            if self.is_draining() {
                // Without a node, nothing can be recalled: the wait for an answer begins here.
                self.recalled_at.get_or_insert(now);
            }
            return;
        }
        if self.session.room() < ROOM_MIN {
            return;
        }
        let again = self.session.wants_again() && self.again_at <= now;
        let turn = self.turn(now);
        if !self.say_status(now) && turn.is_empty() && !again {
            return;
        }
        let sent = match self.session.frames_of(turn) {
            Ok(frames) => self.session.send(frames).await,
            Err(error) => {
                // The session has not seen the request.
                self.offered = None;
                Err(error)
            }
        };
        if let Err(error) = sent {
            self.on_broken(error);
        }
    }

    /// Output is sent after the turn, so that heartbeats and results get the room in the stream first.
    pub(super) async fn send_output(&mut self) {
        if self.session.has_output()
            && self.connecting.is_none()
            && self.session.room() >= ROOM_MIN
            && let Err(error) = Box::pin(self.session.send_output()).await
        {
            self.on_broken(error);
        }
    }

    /// What to send now. Results and requests for jobs wait briefly for more results.
    fn turn(&mut self, now: Instant) -> Turn {
        let mut turn = Turn::default();
        if self.beats() && self.heartbeat_at <= now {
            turn.heartbeat = Some(self.heartbeat(now));
            self.session.measure(self.held.measures());
            self.held.shortest_ttl().into_iter().for_each(|ttl| self.doubt.sent(ttl, now));
            turn.complete = true;
            self.schedule_heartbeat(now);
        }
        let lingers = self.results_since.is_some_and(|since| !self.held.is_empty() && now < since + self.linger());
        if lingers && turn.heartbeat.is_none() {
            return turn;
        }
        if self.wants_jobs() && self.ask_at() <= now {
            self.measure_disk();
            turn.lease = Some(self.request(now));
            (self.asked_at, self.offers_more, self.asked_ahead) = (now, false, self.ahead() > 0);
        } else if self.is_draining() && self.session.awaits_lease() && self.recalled_at.is_none() {
            self.recalled_at = Some(now);
            turn.lease = Some(LeaseRequest { queues: self.worker.request.queues.clone(), ..LeaseRequest::default() });
        }
        let count = self.results_to_send();
        turn.results = self.results.drain(..count).collect();
        if self.results.is_empty() {
            self.results_since = None;
        }
        turn
    }

    /// Lists the held jobs, and those whose results are not acknowledged: if their leases expired, they would run again.
    fn heartbeat(&mut self, now: Instant) -> Heartbeat {
        let mut beat = self.held.heartbeat(now);
        let room =
            HEARTBEAT_JOBS_MAX.saturating_sub(beat.jobs.len() + self.results.len() + self.withheld.iter().count());
        let results = self.results.iter().chain(self.withheld.iter()).chain(self.session.unacked_results().take(room));
        // If such a job was leased again, the newer attempt counts.
        for result in results.filter(|result| !self.held.holds(result.job_id)) {
            beat.jobs.push(result.job_id);
            beat.attempts.push(result.attempt);
            beat.phases.push(0);
        }
        beat
    }

    pub(super) fn schedule_heartbeat(&mut self, now: Instant) {
        let interval = self.held.heartbeat_interval().unwrap_or(HEARTBEAT_IDLE);
        let factor = rand::rng().random_range(1.0 - JITTER..=1.0 + JITTER);
        self.heartbeat_at = now + interval.mul_f64(factor);
    }
}
