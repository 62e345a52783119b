//! Answers queries for the output of jobs, and saves that output when they end.

use super::Run;
use crate::worker::held::Ended;
use crate::worker::outcome::JobOutcome;
use crate::worker::signal::Stop;
use moso_proto::v1::{LostOutput, OutputAnswer, OutputQuery, OutputRequest, OutputStatus};

impl Run {
    pub(super) fn on_output_query(&mut self, OutputQuery { id, request }: OutputQuery) {
        let OutputRequest { job_id, attempt, offset, .. } = request.unwrap_or_default();
        let chunk = match self.held.progress_of(job_id, attempt) {
            Some(progress) => progress.output().get_or_insert_default().read(offset, OutputStatus::Open),
            None => self.ended_output.read(job_id, attempt, offset),
        };
        self.session.answer(OutputAnswer { id, chunk: Some(chunk) });
    }

    /// Completes the outcome with the live output. A lost attempt has no result, so its output is sent separately.
    pub(super) fn save_output(
        &mut self,
        job_id: u64,
        attempt: u32,
        ended: &Ended,
        mut outcome: JobOutcome,
    ) -> JobOutcome {
        let is_lost = ended.stop == Some(Stop::Lost);
        if let Some(buffer) = ended.progress.output().take() {
            if outcome.result().output.is_empty() {
                outcome = outcome.output(buffer.end());
            }
            // A user who has just killed a job may ask before its output is stored.
            if buffer.is_watched || is_lost {
                self.ended_output.push(job_id, attempt, *buffer);
            }
        }
        if is_lost && !outcome.result().output.is_empty() {
            self.session.keep_output(LostOutput { job_id, attempt, output: outcome.result().output.clone() });
        }
        outcome
    }
}
