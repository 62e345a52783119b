//! What `here=True` needs outside of `moso.submit`.

use moso_client::{StagedCommand, UnixAccount};
use moso_data::environment::Environment;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use std::collections::BTreeMap;

#[pyfunction]
pub fn here_by_default() -> PyResult<Option<bool>> {
    moso_actions::here_by_default().map_err(|error| PyValueError::new_err(error.to_string()))
}

#[pyfunction]
pub fn inherited_variables(py: Python<'_>, explicit: BTreeMap<String, String>) -> PyResult<BTreeMap<String, String>> {
    let (environment, mut body) = (Environment::current(), StagedCommand::default());
    body.command.env = explicit;
    // Warnings are printed only once the runtime has started.
    crate::runtime::wait(py, async move {
        environment.apply_to(&mut body);
        Ok(body.inherited.unwrap_or_default())
    })
}

#[pyfunction]
pub fn unix_account() -> BTreeMap<&'static str, u32> {
    let UnixAccount { uid, umask, .. } = UnixAccount::current();
    [("uid", uid), ("umask", umask)].into()
}
