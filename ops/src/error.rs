//! Finds the cause of an error in those of the libraries. The command's exit code and a page's status follow from it.

use moso_client::ConnectError;

/// A mistake in what the user typed that only shows after parsing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

/// Whether the user must correct what they typed.
pub fn is_usage(error: &anyhow::Error) -> bool {
    #[cfg(feature = "server")]
    if let Some(moso_runner::Error::Invalid(_)) = error.downcast_ref() {
        return true;
    }
    error.is::<Usage>()
        || matches!(error.downcast_ref(), Some(ConnectError::Invalid(_)))
        || matches!(error.downcast_ref(), Some(moso_data::Error::Invalid(_)))
        || matches!(error.downcast_ref(), Some(moso_history::Error::Invalid(_)))
}

/// The failed call of the cluster that has caused an error.
pub fn cluster_error(error: &anyhow::Error) -> Option<&moso_client::Error> {
    use {moso_data::Error as Data, moso_history::Error as History};
    #[cfg(feature = "server")]
    if let Some(moso_runner::Error::Cluster(error)) = error.downcast_ref() {
        return Some(error);
    }
    match (error.downcast_ref(), error.downcast_ref(), error.downcast_ref()) {
        (Some(ConnectError::Cluster(error)), ..)
        | (_, Some(Data::Cluster(error)), ..)
        | (.., Some(History::Cluster(error) | History::Storage(Data::Cluster(error)))) => Some(error),
        _ => error.downcast_ref(),
    }
}
