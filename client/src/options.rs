//! Options of a client.

use crate::net::tls::{TlsOptions, Token};
use std::time::Duration;

/// Options of a [`Client`](crate::Client). The defaults suit users and workers.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Time limit for one answer from one node. Default 10 s.
    pub call_deadline: Duration,
    /// Time limit for a call including all retries. Zero: no retries. Default 60 s.
    pub retry_budget: Duration,
    /// The user's name for object histories and job logs. On a secure cluster, the authenticated name is used instead.
    /// Default empty.
    pub author: String,
    /// Whether to connect to the addresses that the cluster reports. Set it to `false` behind a proxy or address
    /// translation; then only those given to [`Client::connect`](crate::Client::connect) are used. Default `true`.
    pub discover: bool,
    /// TLS options. `None`: connect in plain text, which nodes accept only on their own machine. Default `None`.
    pub tls: Option<TlsOptions>,
    /// Identifies the caller. Requires `tls`, because anybody could read it in plain text. Default `None`.
    pub token: Option<Token>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            call_deadline: Duration::from_secs(10),
            retry_budget: Duration::from_secs(60),
            author: String::new(),
            discover: true,
            tls: None,
            token: None,
        }
    }
}
