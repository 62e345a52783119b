//! The service with which users order their own tasks.

use super::JobsApi;
use crate::serve::api::caller::caller;
use crate::serve::status::invalid;
use crate::shards::calls::GetRank;
use moso_proto::v1::{self, ranks_server::Ranks};
use moso_queue::records::plan::Rank;
use moso_queue::records::setting::TaskSetting;
use tonic::{Request, Response, Status};

#[moso_async_impl::async_impl]
impl Ranks for JobsApi {
    async fn set_rank(&self, request: Request<v1::RankRequest>) -> Result<Response<v1::TaskRank>, Status> {
        let (who, v1::RankRequest { task_id, rank, actor }) = (caller(&request)?, request.into_inner());
        let Some(setting) = Rank::new(rank).map(TaskSetting::Rank) else {
            return self.answer(Err(invalid(format!("the rank must be from -{0} to {0}, not {rank}", Rank::MAX))));
        };
        self.answer(self.change_setting(&who, task_id, setting, &actor).await.map(|_| v1::TaskRank { rank }))
    }

    async fn get_rank(&self, request: Request<v1::TaskRequest>) -> Result<Response<v1::TaskRank>, Status> {
        caller(&request)?;
        let rank = async {
            let (shard, task) = self.job_shard(request.into_inner().task_id)?;
            self.router.query(shard, &GetRank { task }).await
        };
        self.answer(rank.await.map(|rank| v1::TaskRank { rank }))
    }
}
