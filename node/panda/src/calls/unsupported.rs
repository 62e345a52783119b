//! Refusals of the PanDA services that moso does not have.

use crate::http::reply::text;
use axum::http::StatusCode;
use axum::response::Response;

pub const WORKFLOWS: &str = "running workflows (pchain) is not supported by this server: submit each step with prun, \
                             and connect the steps with --parentTaskID";
pub const IDDS: &str = "iDDS, which runs workflows (pchain) and hyperparameter searches (phpo), is not supported by \
                        this server: submit tasks with prun, and connect them with --parentTaskID";
pub const EVENT_PICKING: &str = "event picking is not supported by this server: name the input with --inDS";
pub const EVENT_SERVICE: &str = "event service is not supported by this server";

/// Why a call of the old API is refused, whatever its arguments are.
pub fn old_call(name: &str) -> Option<&'static str> {
    match name {
        "put_workflow_request" => Some(WORKFLOWS),
        "relay_idds_command" | "execute_idds_workflow_command" => Some(IDDS),
        "putEventPickingRequest" => Some(EVENT_PICKING),
        _ => None,
    }
}

/// With status 200, the clients of these calls would report success or hide the reason. With any other status, they
/// print the body and fail.
pub fn respond(reason: &'static str) -> Response {
    text(StatusCode::NOT_IMPLEMENTED, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Api;
    use moso_queue::leader::rights::Principal;

    #[tokio::test]
    async fn workflow_clients_get_an_http_error_with_the_reason() {
        let api = Api::of(Principal::anyone());
        for (path, body, reason) in [
            ("/api/v1/workflow/submit_workflow_raw_request", r#"{"params": {}}"#, WORKFLOWS),
            ("/server/panda/put_workflow_request", "{}", WORKFLOWS),
            ("/server/panda/execute_idds_workflow_command", "command_name=get_status", IDDS),
        ] {
            assert_eq!(api.post(path, body.into()).await, (StatusCode::NOT_IMPLEMENTED, reason.into()), "{path}");
        }
    }
}
