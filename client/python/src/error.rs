//! Turns the crates' errors into the package's exceptions.

use moso_client::{Code, ConnectError, OutputError};
use pyo3::exceptions::{PyBaseException, PyValueError};
use pyo3::prelude::*;
use std::convert::Infallible;

pyo3::import_exception!(moso.errors, Error);
pyo3::import_exception!(moso.errors, JobFailed);
pyo3::import_exception!(moso.errors, NotFound);
pyo3::import_exception!(moso.errors, Unavailable);

pub type Result<T> = std::result::Result<T, Failure>;

/// It becomes an exception only on the caller's thread, because the runtime's threads must not touch Python.
#[derive(Clone)]
pub enum Failure {
    Cluster(moso_client::Error),
    /// An argument is wrong.
    Invalid(String),
    JobFailed(String),
    Other(String),
}

impl From<moso_client::Error> for Failure {
    fn from(error: moso_client::Error) -> Self {
        Failure::Cluster(error)
    }
}

impl From<OutputError> for Failure {
    fn from(error: OutputError) -> Self {
        match error {
            OutputError::Client(error) => error.into(),
            OutputError::Failed { .. } | OutputError::Cancelled { .. } => Failure::JobFailed(error.to_string()),
            error => Failure::Other(error.to_string()),
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Cluster(error) => error.into(),
            error => Failure::Other(error.to_string()),
        }
    }
}

impl From<moso_data::Error> for Failure {
    fn from(error: moso_data::Error) -> Self {
        match error {
            moso_data::Error::Cluster(error) => error.into(),
            moso_data::Error::Invalid(_) => Failure::Invalid(error.to_string()),
            error => Failure::Other(error.to_string()),
        }
    }
}

impl From<moso_history::Error> for Failure {
    fn from(error: moso_history::Error) -> Self {
        match error {
            moso_history::Error::Invalid(_) => Failure::Invalid(error.to_string()),
            error => Failure::Other(error.to_string()),
        }
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Failure::Invalid(error.to_string())
    }
}

impl From<Failure> for PyErr {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Cluster(error) if error.is_retryable() => Unavailable::new_err(error.to_string()),
            Failure::Cluster(error) if error.code() == Some(Code::NotFound) => NotFound::new_err(error.to_string()),
            Failure::Cluster(error) => Error::new_err(error.to_string()),
            Failure::Invalid(text) => PyValueError::new_err(text),
            Failure::JobFailed(text) => JobFailed::new_err(text),
            Failure::Other(text) => Error::new_err(text),
        }
    }
}

/// Lets an exception be a part of a result.
impl<'py> IntoPyObject<'py> for Failure {
    type Target = PyBaseException;
    type Output = Bound<'py, PyBaseException>;
    type Error = Infallible;

    fn into_pyobject(self, py: Python<'py>) -> std::result::Result<Self::Output, Infallible> {
        Ok(PyErr::from(self).into_value(py).into_bound(py))
    }
}

pub fn bug() -> PyErr {
    Error::new_err("the call failed because of a bug in moso")
}
