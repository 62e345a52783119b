//! The class `moso.TraceContext`.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// A position in a distributed trace, from the W3C headers `traceparent` and `tracestate`.
///
/// Raises `ValueError` if `traceparent` is malformed.
#[pyclass(frozen, eq, module = "moso")]
#[derive(PartialEq)]
pub struct TraceContext(pub moso_client::TraceContext);

#[pymethods]
impl TraceContext {
    #[new]
    #[pyo3(signature = (traceparent, tracestate = ""))]
    fn new(traceparent: &str, tracestate: &str) -> PyResult<Self> {
        let parsed = moso_client::TraceContext::new(traceparent, tracestate);
        parsed.map(TraceContext).map_err(|error| PyValueError::new_err(error.to_string()))
    }

    /// The value of the `traceparent` header.
    #[getter]
    fn traceparent(&self) -> &str {
        self.0.traceparent()
    }

    /// The value of the `tracestate` header, which may be empty.
    #[getter]
    fn tracestate(&self) -> &str {
        self.0.tracestate()
    }

    /// The ID of the trace, as 32 hexadecimal digits.
    #[getter]
    fn trace_id(&self) -> &str {
        self.0.trace_id()
    }

    fn __repr__(&self) -> String {
        format!("moso.TraceContext({:?}, {:?})", self.traceparent(), self.tracestate())
    }
}
