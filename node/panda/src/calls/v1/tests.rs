use super::*;
use crate::fake::Api;
use axum::http::StatusCode;
use moso_proto::{JobId, ShardId};
use std::collections::BTreeSet;

impl Api {
    async fn call(&self, row: &Row, verb: Method) -> (StatusCode, String) {
        let uri = format!("/api/v1/{}/{}", row.module, row.name);
        self.send(Request::builder().method(verb).uri(uri).body(Body::empty()).unwrap()).await
    }
}

/// The verb with which a call is made, and one that it refuses.
fn verbs(row: &Row) -> (Method, Option<Method>) {
    match row.verb {
        Get => (Method::GET, Some(Method::POST)),
        Post => (Method::POST, Some(Method::GET)),
        Any => (Method::GET, None),
    }
}

#[tokio::test]
async fn every_call_is_reached_with_its_verb_only() {
    let api = Api::of(Principal::anyone());
    for row in CALLS {
        let (right, wrong) = verbs(row);
        let (status, body) = api.call(row, right).await;
        let expected = if matches!(row.handler, NoService(_)) { StatusCode::NOT_IMPLEMENTED } else { StatusCode::OK };
        assert_eq!(status, expected, "{}/{}: {body}", row.module, row.name);
        assert!(!body.contains("expecting") && !body.contains("role required"), "{}/{}: {body}", row.module, row.name);
        let is_refused = body.contains("is not supported by this server");
        assert_eq!(
            is_refused,
            matches!(row.handler, NotServed | NoService(_)) || row.module == "event",
            "{}: {body}",
            row.name
        );
        if let Some(wrong) = wrong {
            let (_, body) = api.call(row, wrong).await;
            assert!(body.contains("expecting"), "{}/{}: {body}", row.module, row.name);
        }
    }
}

#[tokio::test]
async fn every_role_is_enforced() {
    let user = Principal { user: "ann".into(), submitter: true, ..Principal::default() };
    let pilot = Principal { worker: Queues::Named(["SITE".into()].into()), ..user.clone() };
    let harvester = Principal { worker: Queues::All, ..user.clone() };
    let operator = Principal { operator: true, ..user.clone() };
    let callers = [
        (user, &[Anyone][..]),
        (pilot, &[Anyone, Pilot]),
        (harvester, &[Anyone, Pilot, Harvester]),
        (operator, &[Anyone, Pilot, Harvester, Operator]),
    ];
    for (caller, roles) in callers {
        let api = Api::of(caller);
        for row in CALLS {
            let (_, body) = api.call(row, verbs(row).0).await;
            let allowed = !body.contains("role required");
            assert_eq!(allowed, roles.contains(&row.role), "{}/{}: {body}", row.module, row.name);
        }
    }
}

/// A pilot repeats its last report only after a 503; after any other reply the result would be lost.
#[tokio::test]
async fn a_report_without_a_leader_is_answered_with_503() {
    let api = Api::of(Principal::anyone());
    let job = JobId::new(ShardId(1), 7).0;
    for (uri, state, fields) in [
        ("/server/panda/updateJob", "state", ["jobId", "attemptNr"]),
        ("/api/v1/pilot/update_job", "job_status", ["job_id", "attempt_nr"]),
    ] {
        for said in ["finished", "failed"] {
            let body = json!({state: said, fields[0]: job, fields[1]: 1}).to_string();
            let (status, body) = api.post(uri, body).await;
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{uri} {said}: {body}");
        }
    }
}

#[tokio::test]
async fn unknown_arguments_are_refused_by_name() {
    let api = Api::of(Principal::anyone());
    for (call, argument, refused) in [
        ("task/kill", "soft", true),
        ("task/kill", "broadcast", false),
        ("task/submit", "parent", true),
        ("job/kill", "task_id", true),
        // Newer pilots send more.
        ("pilot/acquire_jobs", "soft", false),
    ] {
        let (_, body) = api.post(&format!("/api/v1/{call}"), json!({argument: 1}).to_string()).await;
        assert_eq!(body.contains(&format!("unexpected keyword argument '{argument}'")), refused, "{call}: {body}");
    }
}

#[tokio::test]
async fn unknown_calls_are_forbidden() {
    let unknown = row("job", "acquire_jobs", Post, Anyone, NotServed);
    let (status, body) = Api::of(Principal::anyone()).call(&unknown, Method::POST).await;
    assert_eq!((status, body.as_str()), (StatusCode::FORBIDDEN, "ERROR : method acquire_jobs is forbidden"));
}

#[test]
fn calls_are_listed_once() {
    let names: BTreeSet<_> = CALLS.iter().map(|row| (row.module, row.name)).collect();
    assert_eq!(names.len(), CALLS.len());
}
