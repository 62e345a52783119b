//! Tells callers without credentials how to log in.

use crate::serve::identity::Guard;
use moso_proto::v1;
use moso_proto::v1::login_server::Login;
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub struct LoginApi(pub Arc<Guard>);

#[moso_async_impl::async_impl]
impl Login for LoginApi {
    async fn get_login_offer(&self, _: Request<v1::LoginOfferRequest>) -> Result<Response<v1::LoginOffer>, Status> {
        Ok(Response::new(self.0.login_offer()))
    }
}
