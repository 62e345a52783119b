//! Takes the library that a task's build has made.
//!
//! The wrapper uploads it to moso, because sites have storages of many kinds. Pilots keep their credentials from users'
//! code, so the wrapper gets a key that is good for one attempt.

use crate::calls::files;
use crate::http::reply::{Refusal, text};
use crate::job::body::TaskBody;
use crate::job::build::library;
use crate::job::params::Params;
use crate::job::spec::{self, Spec};
use crate::job::steps::SUM;
use crate::service::PandaService;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use moso_proto::JobId;
use moso_proto::v1::Lease;
use moso_queue::Fault;
use moso_uploads::{Content, Naming};
use moso_uploads::{Hash, hex};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

/// The note of a library. That of a user's upload is its hash.
const BUILT: &str = "built";

fn sum(key: &str) -> String {
    hex(&Hash::from(Sha256::digest(key)))
}

/// The name under which the attempt that may upload a library is noted.
fn permit_name(library: &str) -> String {
    format!("{SUM}key-{}", &sum(library)[..32])
}

impl PandaService {
    /// Whether a task's library has been uploaded.
    pub async fn has_library(&self, task: u64, params: &Params) -> Result<bool, Fault> {
        let Some(name) = library(task, params) else { return Ok(false) };
        Ok(self.uploads.stored(&name).await?.is_some_and(|file| file.note == BUILT))
    }

    /// Lets an attempt upload its task's library, with a key that nobody else gets to see.
    pub async fn let_upload(&self, lease: &Lease, body: &TaskBody, job: &mut Spec) -> Result<(), Fault> {
        let name = library(body.facts().task.unwrap_or(lease.task_id), &body.params).unwrap_or_default();
        let key = hex(&rand::random::<Hash>());
        let arguments = format!("{} --key={key}", spec::text(job, "jobParameters"));
        job.insert("jobParameters".into(), arguments.into());
        let expires_ms = self.now_ms() + self.uploads.life_ms();
        let permit = json!({"key": sum(&key), "job": lease.job_id, "attempt": lease.attempt, "expires_ms": expires_ms});
        let (name, note) = (permit_name(&name), permit.to_string());
        self.uploads
            .store(Naming { task: lease.task_id, ..Naming::new(&name, &body.user, &note) }, Content::None)
            .await
            .map(drop)
    }

    async fn take_library(&self, name: &str, headers: &HeaderMap, body: Body) -> Result<(), Refusal> {
        let given = headers.get(header::AUTHORIZATION).and_then(|key| key.to_str().ok()?.strip_prefix("Bearer "));
        let not_running = || Refusal::new("only the running build job of a task may upload its library");
        let noted = self.uploads.stored(&permit_name(name)).await?.ok_or_else(not_running)?;
        let kept: Map<String, Value> = serde_json::from_str(&noted.note).unwrap_or_default();
        let [job, attempt] = ["job", "attempt"].map(|field| kept.get(field).and_then(Value::as_u64).unwrap_or(0));
        let is_key = kept.get("key").is_some_and(|key| given.is_some_and(|given| *key == sum(given)));
        let check_attempt = || async {
            match is_key && self.holds(JobId(job), u32::try_from(attempt).unwrap_or(0)).await? {
                true => Ok(()),
                false => Err(not_running()),
            }
        };
        check_attempt().await?;
        let _permit = files::admit(self, headers).await?;
        let file = files::receive_file(self, name, body.into_data_stream(), Instant::now(), false).await?.file;
        // The attempt may have ended while the upload waited or arrived.
        check_attempt().await?;
        let naming = Naming { task: noted.task, replaces_foreign: true, ..Naming::new(name, &noted.user, BUILT) };
        Ok(self.uploads.store(naming, Content::File(file)).await.map(drop)?)
    }
}

/// `PUT /cache/NAME`: stores a task's library.
pub async fn upload(service: &PandaService, name: &str, headers: &HeaderMap, body: Body) -> Response {
    match service.take_library(name, headers, body).await {
        Ok(()) => text(StatusCode::CREATED, "True"),
        Err(refusal) if refusal.is_retryable => text(StatusCode::SERVICE_UNAVAILABLE, refusal.message),
        Err(refusal) => text(StatusCode::FORBIDDEN, refusal.message),
    }
}
