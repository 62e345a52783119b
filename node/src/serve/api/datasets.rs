//! The service that lists the files of PanDA's tasks and jobs.

use super::caller::caller;
use super::jobs::JobsApi;
use moso_panda::PandaService;
use moso_proto::v1::datasets_server::Datasets;
use moso_proto::v1::{
    DatasetFileList, DatasetFilesRequest, DatasetKind, DatasetList, DatasetsRequest, JobFilesRequest, TaskView,
};
use moso_proto::{Code, pilot};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub struct DatasetsApi {
    pub jobs: JobsApi,
    pub panda: Arc<PandaService>,
}

impl DatasetsApi {
    async fn readable_task(&self, who: &Principal, id: u64) -> Result<TaskView, Fault> {
        let task = self.jobs.task(id).await?;
        if !who.may_read(&task.owner, &task.group) {
            // This is not audited, because the web UI asks on behalf of every visitor.
            let text = format!("user {} may not list the files of task {id}: it belongs to {}", who.user, task.owner);
            return Err(Fault::new(Code::Forbidden, text));
        }
        if task.body_type != pilot::BODY_TYPE {
            return Err(Fault::new(Code::WrongState, format!("task {id} was not submitted through PanDA's API")));
        }
        Ok(task)
    }

    async fn datasets(&self, who: &Principal, request: DatasetsRequest) -> Result<DatasetList, Fault> {
        self.panda.list_datasets(self.readable_task(who, request.task_id).await?).await
    }

    async fn task_files(&self, who: &Principal, request: DatasetFilesRequest) -> Result<DatasetFileList, Fault> {
        let kind = DatasetKind::try_from(request.kind)
            .map_err(|_| Fault::new(Code::Invalid, format!("{} is not a kind of dataset", request.kind)))?;
        self.panda.list_files(self.readable_task(who, request.task_id).await?, kind, request.cursor).await
    }

    async fn job_files(&self, who: &Principal, request: JobFilesRequest) -> Result<DatasetFileList, Fault> {
        let job = self.jobs.job(request.job_id, true).await?;
        self.readable_task(who, job.task_id).await?;
        Ok(DatasetFileList { files: self.panda.list_job_files(job, request.attempt).await?, cursor: 0 })
    }
}

#[moso_async_impl::async_impl]
impl Datasets for DatasetsApi {
    async fn list_datasets(&self, request: Request<DatasetsRequest>) -> Result<Response<DatasetList>, Status> {
        let who = caller(&request)?;
        self.jobs.answer(self.datasets(&who, request.into_inner()).await)
    }

    async fn list_dataset_files(
        &self,
        request: Request<DatasetFilesRequest>,
    ) -> Result<Response<DatasetFileList>, Status> {
        let who = caller(&request)?;
        self.jobs.answer(self.task_files(&who, request.into_inner()).await)
    }

    async fn list_job_files(&self, request: Request<JobFilesRequest>) -> Result<Response<DatasetFileList>, Status> {
        let who = caller(&request)?;
        self.jobs.answer(self.job_files(&who, request.into_inner()).await)
    }
}
