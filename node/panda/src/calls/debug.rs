//! Debug commands for the pilot of a job, and their output. Kept in the meta group, where all nodes see them. As in
//! PanDA, every reply to an update repeats the command until it is changed.

use crate::calls::jobs;
use crate::http::args::Args;
use crate::http::number::job_id;
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::check::authorship::only_inspects;
use crate::job::report;
use crate::job::spec;
use crate::limits::{COMMAND_BYTES_MAX, DEBUG_BYTES_MAX, DEBUG_LIFE_MS};
use crate::service::{Call, PandaService};
use moso_proto::JobId;
use moso_proto::object::kind;
use moso_queue::Fault;
use serde_json::Value;

impl PandaService {
    /// Deletes old debug commands of jobs that have ended.
    pub async fn sweep_debug(&self) -> Result<(), Fault> {
        for (name, kept) in self.objects(kind::PANDA_DEBUG).await? {
            let job = match name.parse() {
                Ok(id) => self.look(JobId(id)).await?,
                Err(_) => None,
            };
            let old = kept.time_ms + DEBUG_LIFE_MS < self.now_ms();
            if job.is_none_or(|job| job.ended_ms > 0) && old {
                self.forget(kind::PANDA_DEBUG, &name).await?;
            }
        }
        Ok(())
    }

    /// Stores a debug command's output, if the update has any.
    pub async fn keep_debug_output(&self, job: u64, args: &Args) {
        let stdout = args.loose_text("stdout");
        if stdout.is_empty() {
            return;
        }
        let stdout = report::last(stdout, DEBUG_BYTES_MAX);
        let stdout = String::from_utf8_lossy(&stdout).into_owned();
        let name = job.to_string();
        let keep = self.change(kind::PANDA_DEBUG, &name, "pilot", |map| {
            // If the command was deleted meanwhile, the object must not come back.
            if map.contains_key("command") {
                map.insert("stdout".into(), stdout.clone().into());
            }
        });
        if let Err(fault) = keep.await {
            tracing::warn!(job, fault = %fault.message, "cannot store the output of a debug command");
        }
    }

    async fn set_debug(&self, call: &Call, job: u64, command: &str) -> Reply {
        let Some(view) = self.look(JobId(job)).await? else {
            return Err(Refusal::new(format!("there is no job {job}")));
        };
        if !call.caller.may_steer(&view.owner, &view.group) {
            return Err(Refusal::new("production or pilot role required"));
        }
        if !call.caller.may_supply_code(&view.owner) && !only_inspects(command) {
            return Err(Refusal::new(format!(
                "only the job's owner {} or an operator may send this command: use tail, ls, ps or du with plain arguments",
                view.owner
            )));
        }
        if view.ended_ms > 0 {
            return Err(Refusal::new(format!("job {job} has already ended (status: {})", view.state)));
        }
        let now_ms = self.now_ms();
        let name = job.to_string();
        let set = self.change(kind::PANDA_DEBUG, &name, &call.caller.user, |map| {
            map.insert("command".into(), command.into());
            map.insert("changed_ms".into(), now_ms.into());
        });
        set.await?;
        Ok(Done::default())
    }

    /// The command for a job's pilot, and its last output.
    pub async fn debug_of(&self, job: u64) -> Option<(String, String)> {
        self.view().debug_command(job)?;
        let kept = self.object(kind::PANDA_DEBUG, &job.to_string()).await.ok()??;
        let text = |name: &str| kept.map.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        Some((text("command"), text("stdout")))
    }
}

/// `job/set_command`.
pub async fn set_command(service: &PandaService, call: &Call) -> Reply {
    let job = call.args.id("job_id")?;
    let command = call.args.text("command")?;
    if command.is_empty() || command.len() > COMMAND_BYTES_MAX || command.chars().any(char::is_control) {
        return Err(Refusal::new(format!("a command must be one line of 1 to {COMMAND_BYTES_MAX} bytes")));
    }
    if command == "tobekilled" {
        jobs::kill_one(service, call, job, spec::ABORTED).await??;
    } else {
        service.set_debug(call, job, command).await?;
    }
    Ok(Done::says(format!("command {command} registered")))
}

/// `job/set_debug_mode`.
pub async fn set_mode(service: &PandaService, call: &Call) -> Reply {
    let job = call.args.id("job_id")?;
    let on = match call.args.get("mode") {
        Some(Value::String(text)) => matches!(text.to_ascii_lowercase().as_str(), "true" | "1" | "on"),
        _ => call.args.flag("mode")?,
    };
    service.set_debug(call, job, if on { "debug" } else { "debugoff" }).await?;
    Ok(Done::says("Succeeded"))
}

/// `setDebugMode`, the old call.
pub async fn set_mode_old(service: &PandaService, call: &Call) -> Result<Value, Refusal> {
    let wanted = ["panda_id", "job_id"].iter().find_map(|name| call.args.loose(name));
    let job = wanted.and_then(|id| u64::try_from(id).ok()).map(job_id);
    let job = job.ok_or_else(|| Refusal::new("Argument error: missing a required argument: 'pandaID'"))?;
    let on = ["mode_on", "mode"]
        .iter()
        .any(|name| matches!(call.args.loose_text(name).to_ascii_lowercase().as_str(), "true" | "1"));
    service.set_debug(call, job, if on { "debug" } else { "debugoff" }).await?;
    Ok(Value::from("Succeeded"))
}
