//! Decides by the admission class of a gRPC method how much memory a call needs, and at which load it is refused.

use super::{Gate, Held, Reason, share};
use crate::serve::status::status_of;
use moso_base::limits::{CALL_BYTES, LIST_BYTES, QUESTION_BYTES, STREAM_BYTES};
use moso_proto::admission::Admission;
use tonic::Status;

/// How a call is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// The call is refused if more than this percentage of the memory would be in use.
    share: usize,
    /// The same for [`Gate::reserve`], which the call falls back on. With 0, it cannot use the reserve.
    reserve_share: usize,
    /// Minimum reservation, bytes.
    pub bytes: usize,
    /// The body is a stream of messages that are handled one by one.
    pub stream: bool,
    submits: bool,
}

impl Kind {
    pub fn of(path: &str) -> Kind {
        let small =
            Kind { share: share::READS, reserve_share: 0, bytes: QUESTION_BYTES, stream: false, submits: false };
        let list = Kind { share: share::LISTS, reserve_share: 50, bytes: LIST_BYTES, ..small };
        let stream = Kind { bytes: STREAM_BYTES, stream: true, ..small };
        let Some(class) = Admission::of(path) else {
            // A reply holds the descriptor of a whole `.proto` file.
            let reflection = Kind { share: share::LISTS, bytes: 4 * STREAM_BYTES, ..stream };
            return if path.ends_with("/ServerReflectionInfo") { reflection } else { small };
        };
        #[deny(clippy::wildcard_enum_match_arm, reason = "a new class must not get a default")]
        match class {
            Admission::Submission => Kind { share: share::SUBMISSIONS, bytes: CALL_BYTES, submits: true, ..small },
            Admission::SubmissionStream => Kind { share: share::SUBMISSIONS, ..stream },
            Admission::AwaitStream => Kind { share: share::SUBMISSIONS, bytes: 4 * STREAM_BYTES, ..stream },
            // The service refuses files other than results together with submissions.
            Admission::Upload => stream,
            Admission::Session => Kind { share: share::RUNNING, ..stream },
            // Unlike the other lists, it never waits for a shard.
            Admission::Discovery => Kind { reserve_share: 100, ..list },
            Admission::WorkerList => Kind { reserve_share: 80, ..list },
            Admission::List => list,
            Admission::LongPoll => Kind { bytes: 4 * STREAM_BYTES, ..small },
            Admission::Small | _ => small,
        }
    }

    pub fn admit(self, gate: &Gate) -> Result<Admitted, Status> {
        if self.submits && !gate.takes_submissions() {
            return Err(status_of(gate.refuse(Reason::Submissions)));
        }
        let take = |in_reserve, share| {
            let mut admitted = Admitted { held: Held::default(), in_reserve, share };
            admitted.resize(gate, self.bytes).then_some(admitted)
        };
        let admitted = take(false, self.share).or_else(|| take(true, self.reserve_share));
        admitted.ok_or_else(|| status_of(gate.refuse(Reason::Memory)))
    }
}

/// The memory of a call, released when dropped.
#[derive(Debug, Default)]
pub struct Admitted {
    held: Held,
    in_reserve: bool,
    share: usize,
}

impl Admitted {
    pub fn bytes(&self) -> usize {
        self.held.bytes()
    }

    /// Returns `false`, and changes nothing, if growing would exceed the share under which the call was admitted.
    pub fn resize(&mut self, gate: &Gate, bytes: usize) -> bool {
        self.held.set(if self.in_reserve { &gate.reserve } else { &gate.memory }, bytes, self.share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The smallest value of `api_memory_mib`, and its default.
    const SIZES: [usize; 2] = [32 << 20, 1_024 << 20];
    const NEEDED_BY_WORKERS: [&str; 8] =
        ["Cluster", "Session", "GetObject", "ListObjects", "GetInputs", "GetStepBody", "GetFile", "PutFile"];

    fn kind(method: &str) -> Kind {
        let paths =
            ["Admin", "Files", "Jobs", "Tasks", "Workers"].map(|service| format!("/moso.v1.{service}/{method}"));
        Kind::of(paths.iter().find(|path| Admission::of(path).is_some()).unwrap())
    }

    fn flood(gate: &Gate, method: &str) -> Vec<Admitted> {
        std::iter::from_fn(|| kind(method).admit(gate).ok()).collect()
    }

    /// Whether a call is admitted, and has room for its request.
    fn serves(gate: &Gate, method: &str) -> bool {
        kind(method).admit(gate).is_ok_and(|mut call| call.resize(gate, call.bytes() + 4_096))
    }

    #[test]
    fn submissions_do_not_crowd_out_other_calls() {
        for gate in SIZES.map(Gate::new) {
            let _submissions = flood(&gate, "Submit");
            for method in NEEDED_BY_WORKERS.into_iter().chain(["GetJob", "ListTasks", "ActOnJobs", "PutObject"]) {
                assert!(serves(&gate, method), "{method}");
            }
        }
    }

    #[test]
    fn lists_do_not_crowd_out_submissions_or_workers() {
        for gate in SIZES.map(Gate::new) {
            let lists = flood(&gate, "ListJobs");
            assert!(!lists.is_empty() && serves(&gate, "Submit"));
            let submissions = flood(&gate, "Submit");
            for method in NEEDED_BY_WORKERS {
                assert!(serves(&gate, method), "{method}");
            }
            drop((lists, submissions));
            assert_eq!(gate.in_use_bytes(), 0);
        }
    }

    #[test]
    fn clients_can_connect_while_jobs_wait_for_their_inputs() {
        for gate in SIZES.map(Gate::new) {
            let _calls = ["Submit", "ListJobs", "GetInputs"].map(|method| flood(&gate, method));
            assert!(serves(&gate, "Cluster"));
        }
    }

    #[test]
    fn sessions_are_refused_last() {
        for gate in SIZES.map(Gate::new) {
            let _calls = ["Cluster", "Submit", "PutFile", "GetJob"].map(|method| flood(&gate, method));
            assert!(serves(&gate, "Session"));
        }
    }
}
