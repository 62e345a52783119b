//! The client, through which a program uses a cluster.

use crate::error::{Error, Result};
use crate::login::Renewal;
use crate::net::connector::Connector;
use crate::net::pool::{Node, Pool};
use crate::net::pushed_ends::PushedEnds;
use crate::net::recorder::Recorder;
use crate::net::stubs::admin;
use crate::net::submissions::Submissions;
use crate::net::view::parse;
use crate::net::waiters::Waiters;
use crate::net::watches::Watches;
use crate::options::ClientOptions;
use moso_proto::v1::ClusterRequest;
use moso_proto::view::Cluster;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tonic::Request;

/// A connection to a cluster. Clones are cheap and share its sockets, so one per process is enough.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    /// The shards that lists have left out, if they may.
    pub(crate) missing: Option<Arc<Mutex<BTreeSet<u16>>>>,
}

struct Inner {
    pool: Pool,
    submissions: Submissions,
    pushed_ends: PushedEnds,
    waiters: Waiters,
    watches: Watches,
    options: ClientOptions,
    /// Renews the token, if it is a context's.
    renewal: Option<Arc<Renewal>>,
    /// Takes the place of a cluster in unit tests.
    recorder: Option<Recorder>,
}

impl Client {
    /// Connects to a cluster, given the API addresses (`host:port`) of some of its nodes. The others are discovered.
    ///
    /// # Errors
    /// [`Error::Refused`] if an address is malformed, or the cluster must be upgraded before this client can use it;
    /// [`Error::Unreachable`] if no node answers within the retry budget.
    pub async fn connect(addresses: impl IntoIterator<Item = impl Into<String>>) -> Result<Self> {
        Self::connect_with(addresses, ClientOptions::default()).await
    }

    /// Like [`connect`](Self::connect), with options.
    ///
    /// # Errors
    /// The same as [`connect`](Self::connect).
    pub async fn connect_with(
        addresses: impl IntoIterator<Item = impl Into<String>>,
        options: ClientOptions,
    ) -> Result<Self> {
        let (addresses, connector) = (addresses.into_iter().map(Into::into).collect(), Connector::new(&options)?);
        Ok(Self::open(addresses, options, connector, None).await?.0)
    }

    /// Connects with the credentials of `connector`, whatever `options` say. Also returns the cluster's first answer.
    pub(crate) async fn open(
        addresses: Vec<String>,
        options: ClientOptions,
        connector: Connector,
        renewal: Option<Arc<Renewal>>,
    ) -> Result<(Self, Cluster)> {
        let pool = Pool::new(addresses, options.discover, connector)?;
        let client = Client::new(pool, options, renewal, None);
        // Claimed here, so that the first call below does not fetch the list a second time.
        client.pool().claim_refresh(Instant::now());
        let cluster = client.cluster().await?;
        Ok((client, cluster))
    }

    fn new(pool: Pool, options: ClientOptions, renewal: Option<Arc<Renewal>>, recorder: Option<Recorder>) -> Self {
        let (submissions, pushed_ends, waiters, watches) = Default::default();
        Client {
            inner: Arc::new(Inner { pool, submissions, pushed_ends, waiters, watches, options, renewal, recorder }),
            missing: None,
        }
    }

    /// A client that knows no node, and passes its submissions to `recorder`.
    pub(crate) fn recording(recorder: Recorder) -> Self {
        let options = ClientOptions::default();
        let connector = Connector::new(&options).expect("the default options name no files");
        Client::new(Pool::empty(connector), options, None, Some(recorder))
    }

    pub(crate) fn recorder(&self) -> Option<&Recorder> {
        self.inner.recorder.as_ref()
    }

    pub(crate) fn check_has_cluster(&self) -> Result<()> {
        match self.recorder() {
            Some(_) => Err(Error::invalid("a test queue only records enqueued jobs: this call needs a cluster")),
            None => Ok(()),
        }
    }

    /// The cluster as one node sees it: nodes, shards with their leaders, queues. Also updates the client's own list of
    /// nodes.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn cluster(&self) -> Result<Cluster> {
        Ok(self.status().await?.cluster)
    }

    /// The options with which the client was created.
    pub fn options(&self) -> &ClientOptions {
        &self.inner.options
    }

    /// API addresses of the known nodes, in the order of their numbers.
    pub fn addresses(&self) -> Vec<String> {
        self.pool().addresses()
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.inner.pool
    }

    pub(crate) fn renewal(&self) -> Option<&Arc<Renewal>> {
        self.inner.renewal.as_ref()
    }

    pub(crate) fn submissions(&self) -> &Submissions {
        &self.inner.submissions
    }

    pub(crate) fn pushed_ends(&self) -> &PushedEnds {
        &self.inner.pushed_ends
    }

    pub(crate) fn watches(&self) -> &Watches {
        &self.inner.watches
    }

    pub(crate) fn waiters(&self) -> &Waiters {
        &self.inner.waiters
    }

    /// Updates the list of nodes and leaders in the background if it is old. Tries once, because later calls try again.
    /// `from`: the node to ask; `None`: any.
    pub(crate) fn refresh_when_due(&self, from: Option<&Node>) {
        if !self.pool().claim_refresh(Instant::now()) {
            return;
        }
        let (client, from) = (self.clone(), from.cloned());
        tokio::spawn(async move {
            let began = Instant::now();
            let node = from.unwrap_or_else(|| client.pool().pick(None, began));
            let mut request = Request::new(ClusterRequest { local: false });
            request.set_timeout(client.options().call_deadline);
            match admin(&node).cluster(request).await {
                Ok(reply) => match parse(&node.address, &reply.get_ref().json) {
                    Ok(status) => client.pool().adopt(&status, Instant::now()),
                    Err(error) => tracing::warn!(%error, "cannot update the list of nodes"),
                },
                Err(status) => {
                    tracing::debug!(node = %node.address, %status, "cannot update the list of nodes");
                    client.pool().mark_failed(&node.address, began, Instant::now());
                    client.pool().forget(Instant::now());
                }
            }
        });
    }
}
