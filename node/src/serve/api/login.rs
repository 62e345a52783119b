//! Tells callers without credentials how to log in.

use crate::serve::identity::Guard;
use moso_proto::v1;
use moso_proto::v1::login_server::Login;
use std::sync::Arc;
use tonic::codegen::http;
use tonic::{Request, Response, Status};

const PATH: &str = "/moso.v1.Login/GetLoginOffer";

/// Marks a call that needs no credentials.
#[derive(Clone, Copy)]
pub struct Public;

/// Marks the call of this service, because those who identify callers do not see a call's path.
pub fn mark_public<B>(mut request: http::Request<B>) -> http::Request<B> {
    if request.uri().path() == PATH {
        request.extensions_mut().insert(Public);
    }
    request
}

pub struct LoginApi(pub Arc<Guard>);

#[tonic::async_trait]
impl Login for LoginApi {
    async fn get_login_offer(&self, _: Request<v1::LoginOfferRequest>) -> Result<Response<v1::LoginOffer>, Status> {
        Ok(Response::new(self.0.login_offer()))
    }
}
