//! The service that lists attempts.

use super::jobs::JobsApi;
use super::selector::{read_cursor, write_cursor};
use crate::serve::status::invalid;
use crate::shards::calls::From;
use moso_proto::v1::{self, attempts_server::Attempts, jobs_server::Jobs};
use moso_queue::Fault;
use tonic::{Request, Response, Status};

#[moso_async_impl::async_impl]
impl Attempts for JobsApi {
    async fn list_attempts(&self, request: Request<v1::ListAttemptsRequest>) -> Result<Response<v1::JobList>, Status> {
        let cursor = match position(request.get_ref()) {
            Ok((shard, from)) => write_cursor(shard, from),
            Err(fault) => return self.answer(Err(fault)),
        };
        // Attempts are views of jobs, so they share the paging, permissions and memory accounting of job lists.
        let list = request.map(|request| v1::ListRequest { selector: request.selector, limit: request.limit, cursor });
        Jobs::list_jobs(self, list).await
    }
}

/// The shard in which a page starts, and the position in it.
fn position(v1::ListAttemptsRequest { cursor, from_ms, .. }: &v1::ListAttemptsRequest) -> Result<(u16, From), Fault> {
    match read_cursor(cursor)? {
        (shard, _) if cursor.is_empty() => Ok((shard, From::attempts_since(*from_ms))),
        position @ (_, From::Attempts { .. }) => Ok(position),
        _ => Err(invalid(format!("the cursor {cursor:?} is not from a list of attempts: start with an empty cursor"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_start_at_their_time_and_refuse_cursors_of_jobs() {
        let from_ms = 1_800_000_000_000;
        let at =
            |cursor: &str| position(&v1::ListAttemptsRequest { cursor: cursor.into(), from_ms, ..Default::default() });
        assert_eq!(at("").unwrap(), (1, From::attempts_since(from_ms)));
        assert_eq!(at("2.a.3.4.5"), Ok((2, From::Attempts { first_day: 3, day: 4, seq: 5 })));
        for cursor in ["1.s", "2.l.7", "newest", "attempts.7"] {
            assert!(at(cursor).is_err(), "{cursor}");
        }
    }
}
