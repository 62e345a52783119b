//! Connects to the cluster that a [`Discovery`] names.

use crate::client::Client;
use crate::discovery::discover::{ConnectError, Discovery};
use crate::discovery::settings::{Defaults, Settings};
use crate::login::Renewal;
use crate::net::connector::Connector;
use crate::options::ClientOptions;

impl Client {
    /// Connects to the cluster that the command `moso` would use: the one in `MOSO_CONNECT`, or else that of
    /// `moso login` or `moso up`. [`Discovery`] lists all variables.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn from_env() -> Result<Client, ConnectError> {
        Discovery::from_env().connect(ClientOptions::default()).await
    }
}

impl Discovery {
    /// The settings that [`connect`](Self::connect) would use, and where they come from. Asks no server.
    ///
    /// # Errors
    /// If no cluster is named, or the settings contradict each other.
    pub fn settings(&self) -> Result<Settings, ConnectError> {
        self.resolve(&ClientOptions::default(), Defaults::find)
    }

    /// Connects to the cluster. TLS options and a token in `options` take precedence; an empty author becomes `$USER`.
    /// A context's token is renewed for as long as the client lives.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(&self, mut options: ClientOptions) -> Result<Client, ConnectError> {
        let Settings { addresses, tls, token, login, .. } = self.resolve(&options, Defaults::find)?;
        (options.tls, options.token) = (tls, token);
        options.discover &= self.via.is_none();
        if options.author.is_empty() {
            options.author = std::env::var("USER").unwrap_or_default();
        }
        let Some(context) = login else {
            return Client::connect_with(addresses, options).await.map_err(ConnectError::of);
        };
        let mut connector = Connector::new(&options).map_err(ConnectError::of)?;
        // One authority may serve several clusters.
        connector.tls = connector.tls.map(|tls| tls.of_cluster(context.cluster()));
        let renewal = match options.token {
            Some(_) => Some(Renewal::start(context.clone(), connector.bearer.clone()).await),
            None => None,
        };
        let (client, cluster) = Client::open(addresses, options, connector, renewal).await.map_err(ConnectError::of)?;
        if let Err(error) = context.remember(cluster.nodes.into_iter().map(|node| node.api).collect()) {
            tracing::debug!(%error, "cannot save the node addresses");
        }
        Ok(client)
    }
}
