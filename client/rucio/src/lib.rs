//! A client for Rucio, which knows the files of datasets and the sites that have them. It makes the same calls as
//! PanDA, and finds its settings and credentials where Rucio's own client does.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod credentials;
mod datasets;
mod error;
mod listing;
mod login;
pub mod near;
mod replicas;
mod rules;
mod settings;
mod tls;
mod transfers;

pub use datasets::{Attachment, File, Replica, Site};
pub use error::{Error, Result, is_outage};
pub use replicas::{Address, Closed, FileName, Protocol, Replicas};
pub use rules::Rule;
pub use settings::Settings;
pub use transfers::Arrival;

use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::Mutex;

const TOKEN: &str = "X-Rucio-Auth-Token";
/// Maximum time to connect, and between two parts of an answer.
const SILENCE: Duration = Duration::from_secs(60);

/// A Rucio server, and the caller's credentials.
pub struct Rucio {
    http: Client,
    settings: Settings,
    token: Mutex<Option<String>>,
}

impl Rucio {
    pub fn new(settings: Settings) -> Result<Rucio> {
        settings.get("host")?;
        let http = tls::client(&settings, credentials::for_login)?.read_timeout(SILENCE).build()?;
        let token = Mutex::new(settings.find("auth_token").map(str::to_owned));
        Ok(Rucio { http, settings, token })
    }

    /// A client for the sites' storage servers, which trusts the same authorities and shows the caller's certificate.
    /// It follows no redirect and waits without a limit, because both depend on the transfer.
    pub fn storage_client(&self) -> Result<Client> {
        Ok(tls::client(&self.settings, credentials::for_storage)?.redirect(Policy::none()).build()?)
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The address of a call. Names are encoded, because users choose them.
    fn address(&self, path: &[&str], query: &[(&str, &str)]) -> Result<Url> {
        let host = self.settings.get("host")?;
        let wrong = || Error::Settings(format!("the Rucio host {host} is not a valid server URL"));
        let mut url = Url::parse(host).map_err(|_| wrong())?;
        url.path_segments_mut().map_err(|()| wrong())?.pop_if_empty().extend(path);
        if !query.is_empty() {
            let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
            url.set_query(Some(&query));
        }
        Ok(url)
    }

    /// Calls the server, and logs in again if the token has expired.
    async fn call(&self, method: Method, url: Url, body: Option<&Value>) -> Result<Response> {
        let mut expired = None;
        loop {
            let token = self.token(expired.as_deref()).await?;
            let mut request = self.http.request(method.clone(), url.clone()).header(TOKEN, &token);
            request = request.header("Accept", "application/json, application/x-json-stream");
            if let Some(body) = body {
                request = request.json(body);
            }
            match error::checked(url.path(), request.send().await?).await {
                Err(error) if error.is_unknown_caller() && expired.is_none() => expired = Some(token),
                answer => return answer,
            }
        }
    }

    /// The lines of an answer, which are JSON.
    async fn lines<T: DeserializeOwned>(&self, method: Method, url: Url, body: Option<&Value>) -> Result<Vec<T>> {
        error::read_lines(url.path(), &self.call(method, url.clone(), body).await?.text().await?)
    }

    async fn get<T: DeserializeOwned>(&self, path: &[&str], query: &[(&str, &str)]) -> Result<Vec<T>> {
        self.lines(Method::GET, self.address(path, query)?, None).await
    }

    /// Creates something at the server. It is no error if that exists already.
    async fn make(&self, path: &[&str], body: &Value) -> Result<()> {
        match self.call(Method::POST, self.address(path, &[])?, Some(body)).await {
            Err(error) if error.is_duplicate() => Ok(()),
            made => made.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client of this server, with these further settings.
    pub async fn served(server: axum::Router, settings: &str) -> Rucio {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = format!("[client]\nrucio_host = http://{}\n{settings}\n", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, server).into_future());
        Rucio::new(Settings::read(&settings)).unwrap()
    }

    #[test]
    fn names_cannot_lead_elsewhere() {
        let rucio = Rucio::new(Settings::read("[client]\nrucio_host = http://host/rucio/\n")).unwrap();
        let url = rucio.address(&["dids", "user.me", "../../accounts?x#y", "files"], &[("deep", "a&b")]).unwrap();
        assert_eq!(url.as_str(), "http://host/rucio/dids/user.me/..%2F..%2Faccounts%3Fx%23y/files?deep=a%26b");
    }
}
