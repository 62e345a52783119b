//! The service for rights that outlast a user's login.

use super::caller::caller;
use super::jobs::JobsApi;
use super::offer;
use super::provisioning::ProvisioningApi;
use crate::serve::status::invalid;
use moso_proto::v1::{self, delegations_server::Delegations};
use moso_queue::records::schedule::Schedule;
use tonic::{Request, Response, Status};

pub struct DelegationsApi {
    pub jobs: JobsApi,
    pub provisioning: ProvisioningApi,
}

type Answer<T> = Result<Response<T>, Status>;

#[moso_async_impl::async_impl]
impl Delegations for DelegationsApi {
    async fn issue_owner_token(&self, request: Request<v1::OwnerTokenRequest>) -> Answer<v1::WorkerToken> {
        let (who, v1::OwnerTokenRequest { token, owner }) = (caller(&request)?, request.into_inner());
        if owner.is_empty() {
            return self.jobs.answer(Err(invalid("specify the owner whose jobs the workers may take")));
        }
        self.jobs.answer(self.provisioning.token(&who, token.unwrap_or_default(), owner).await)
    }

    async fn get_served_owner(&self, request: Request<v1::ServedOwnerRequest>) -> Answer<v1::ServedOwner> {
        let (who, v1::ServedOwnerRequest { queues, owner }) = (caller(&request)?, request.into_inner());
        let needs_sandbox = who.holder().is_none() && owner.is_empty();
        let worker = v1::LeaseRequest { queues, owner, exposes_credentials: !needs_sandbox, ..Default::default() };
        let permitted = offer::permitted(&worker, &who, &self.provisioning.router, &self.provisioning.guard).await;
        self.jobs.answer(permitted.map(|(_, offer)| v1::ServedOwner { owner: offer.owner.into(), needs_sandbox }))
    }

    async fn get_schedule_author(&self, request: Request<v1::ScheduleKey>) -> Answer<v1::ScheduleAuthor> {
        let (who, v1::ScheduleKey { owner, name }) = (caller(&request)?, request.into_inner());
        self.jobs.answer(self.jobs.schedule(&who, &owner, &name).await.map(author))
    }

    async fn list_schedule_authors(&self, request: Request<v1::ListSchedulesRequest>) -> Answer<v1::ScheduleAuthors> {
        caller(&request)?;
        let page = self.jobs.schedule_page(request.into_inner()).await;
        self.jobs.answer(
            page.map(|(page, cursor)| v1::ScheduleAuthors {
                schedules: page.into_iter().map(author).collect(),
                cursor,
            }),
        )
    }
}

fn author(schedule: Schedule) -> v1::ScheduleAuthor {
    let Schedule { key, definition, .. } = &schedule;
    v1::ScheduleAuthor {
        owner: key.owner.to_string(),
        name: key.name.to_string(),
        author: definition.author.user.to_string(),
        operator: schedule.operator_until_ms().is_some(),
    }
}
