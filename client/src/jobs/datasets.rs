//! The files of tasks and jobs that were submitted through PanDA's API.

use crate::client::Client;
use crate::error::Result;
use crate::jobs::query::shard_of_task;
use crate::net::stubs::datasets;
use moso_proto::JobId;
use moso_proto::v1::{DatasetFile, DatasetFilesRequest, DatasetKind, DatasetList, DatasetsRequest, JobFilesRequest};

impl Client {
    /// The datasets of a PanDA task, with their states and numbers of files.
    ///
    /// # Errors
    /// [`Forbidden`](crate::Code::Forbidden) unless the caller is the owner, in the task's group or an operator, and
    /// [`WrongState`](crate::Code::WrongState) if it is not a PanDA task.
    pub async fn panda_datasets(&self, task_id: u64) -> Result<DatasetList> {
        let list = |node, call| async move { datasets(&node).list_datasets(call).await };
        self.call(shard_of_task(task_id), DatasetsRequest { task_id }, list).await
    }

    /// All files of one kind of a PanDA task.
    ///
    /// # Errors
    /// As for [`panda_datasets`](Self::panda_datasets).
    pub async fn panda_files(&self, task_id: u64, kind: DatasetKind) -> Result<Vec<DatasetFile>> {
        let (mut files, mut cursor) = (Vec::new(), 0);
        loop {
            let list = |node, call| async move { datasets(&node).list_dataset_files(call).await };
            let request = DatasetFilesRequest { task_id, kind: kind.into(), cursor };
            let page = self.call(shard_of_task(task_id), request, list).await?;
            files.extend(page.files);
            cursor = page.cursor;
            if cursor == 0 {
                return Ok(files);
            }
        }
    }

    /// The inputs, outputs and log archive of an attempt of a PanDA job. Attempt 0 stands for the latest.
    ///
    /// # Errors
    /// As for [`panda_datasets`](Self::panda_datasets).
    pub async fn panda_job_files(&self, job_id: u64, attempt: u32) -> Result<Vec<DatasetFile>> {
        let list = |node, call| async move { datasets(&node).list_job_files(call).await };
        let shard = JobId(job_id).shard().map(|shard| shard.0);
        Ok(self.call(shard, JobFilesRequest { job_id, attempt }, list).await?.files)
    }
}
