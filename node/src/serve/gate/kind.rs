//! Decides by the name of a gRPC method how much memory a call needs, and at which load it is refused.

use super::{Gate, Held, Reason, share};
use crate::model::limits::{CALL_BYTES, LIST_BYTES, QUESTION_BYTES, STREAM_BYTES};
use crate::serve::status::status_of;
use tonic::Status;

/// How a call is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// The call is refused if more than this percentage of the memory would be in use.
    pub share: usize,
    /// Minimum reservation, bytes.
    pub bytes: usize,
    /// The body is a stream of messages that are handled one by one.
    pub stream: bool,
    submits: bool,
}

impl Kind {
    pub fn of(path: &str) -> Kind {
        let question = Kind { share: share::READS, bytes: QUESTION_BYTES, stream: false, submits: false };
        match path.rsplit('/').next().unwrap_or_default() {
            "Submit" | "SubmitPlan" | "Extend" | "SubmitTask" | "PutSchedule" => {
                Kind { share: share::SUBMISSIONS, bytes: CALL_BYTES, submits: true, ..question }
            }
            "SubmitStream" => Kind { share: share::SUBMISSIONS, bytes: STREAM_BYTES, stream: true, ..question },
            "PutFile" => Kind { share: share::SUBMISSIONS, bytes: STREAM_BYTES, stream: true, ..question },
            "Session" => Kind { share: share::RUNNING, bytes: STREAM_BYTES, stream: true, ..question },
            "ListJobs" | "ListTasks" | "ListEnded" | "ListObjects" | "ListWorkers" | "CountLive" | "History"
            | "Cluster" | "FindTasks" | "GetInputs" | "GetStepBody" => {
                Kind { share: share::LISTS, bytes: LIST_BYTES, ..question }
            }
            // These mostly wait, and their replies are small for a list.
            "AwaitJobs" | "ReadOutput" => Kind { bytes: 4 * STREAM_BYTES, ..question },
            "DryRun" | "FindDownstream" | "ListAttempts" | "ListSchedules" | "ListDatasets" | "ListDatasetFiles"
            | "ListJobFiles" => Kind { share: share::LISTS, bytes: LIST_BYTES, ..question },
            // A reply holds the descriptor of a whole `.proto` file.
            "ServerReflectionInfo" => Kind { share: share::LISTS, bytes: 4 * STREAM_BYTES, stream: true, ..question },
            _ => question,
        }
    }

    pub fn admit(self, gate: &Gate) -> Result<Held, Status> {
        if self.submits && !gate.takes_submissions() {
            return Err(status_of(gate.refuse(Reason::Submissions)));
        }
        gate.hold(self.bytes, self.share).map_err(status_of)
    }
}
