//! The files of one job.

use super::inputs::{Readers, Stage, named};
use super::outputs::{file_type, is_variable, reported};
use super::{file_of, invalid};
use crate::job::body::Body;
use crate::job::spec::{self, Role, Spec};
use crate::job::{merge, params, report};
use crate::service::PandaService;
use crate::task::describe::index;
use crate::task::feed::Purpose;
use moso_proto::Code;
use moso_proto::v1::{DatasetFile, DatasetKind, JobView};
use moso_queue::Fault;

impl PandaService {
    /// The files of an attempt, or of the latest one if `attempt` is 0. The view must include the job's body. The caller
    /// checks the rights.
    pub async fn list_job_files(&self, mut view: JobView, attempt: u32) -> Result<Vec<DatasetFile>, Fault> {
        if attempt > view.attempt {
            let text = format!("job {} has no attempt {attempt} (attempts so far: {})", view.job_id, view.attempt);
            return Err(Fault::new(Code::NotFound, text));
        }
        if (1..view.attempt).contains(&attempt) {
            // Only the last report is kept.
            (view.attempt, view.details) = (attempt, Default::default());
            view.leased_ms = view.attempts.iter().find(|one| one.number == attempt).map_or(0, |one| one.leased_ms);
        }
        let job = self.spec_of(&view, "").await?.unwrap_or_default();
        let mut readers = Readers::default();
        readers.add(Stage::of(&view), view.job_id);
        let mut files: Vec<_> =
            self.job_inputs(&view, &job).await?.into_iter().map(|file| readers.mark(file)).collect();
        let report = report::of_job(&view);
        for kind in [DatasetKind::Output, DatasetKind::Log] {
            let written = reported(&job, &report, view.job_id, kind);
            for entry in spec::files(&job, &[file_type(kind)]) {
                let (file, is_reported) = (file_of(entry, kind), view.ended_ms > 0 && !report.is_empty());
                if !(is_reported && is_variable(entry)) && written.iter().all(|other| other.name != file.name) {
                    let state = if is_reported { "failed" } else { "" };
                    files.push(DatasetFile { state: state.into(), job_id: view.job_id, ..file });
                }
            }
            files.extend(written);
        }
        Ok(files)
    }

    async fn job_inputs(&self, view: &JobView, job: &Spec) -> Result<Vec<DatasetFile>, Fault> {
        let mut files: Vec<_> = spec::files(job, &["input"]).map(|file| file_of(file, DatasetKind::Input)).collect();
        if view.step == Role::Merge.name() && files.is_empty() {
            for (writer, report) in self.read_by(view.job_id).await? {
                let read = spec::files(&writer, &["output"]).filter_map(|file| merge::as_input(file, &report));
                files.extend(read.filter_map(|file| Some(file_of(file.as_object()?, DatasetKind::Input))));
            }
        } else if let Some(Body::Task(body)) = self.body_of_job(view, Purpose::Inputs).await?
            && params::primary(&body.params).is_none()
        {
            // The specification lacks the files that the payload opens by their paths or URLs.
            let own: Vec<_> = match &body.foreign {
                Some(rules) => rules.files_of_job(&body, index(view)).map_err(invalid)?,
                None => body.jobs.into_values().flat_map(|job| job.primary).collect(),
            };
            files.extend(named(None, &Vec::from_iter(&own), DatasetKind::Input));
        }
        Ok(files)
    }
}
