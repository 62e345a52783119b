//! The output of a task's jobs, line by line.

use crate::client::Client;
use crate::runtime::{Local, wait};
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use moso_client::output::{Content, Mode, Part};
use pyo3::prelude::*;
use std::sync::Arc;
use tokio::sync::Mutex;

type Parts = BoxStream<'static, moso_client::Result<Part>>;

#[pyclass(frozen, module = "moso._native")]
pub struct Lines(Local<Arc<Mutex<Parts>>>);

#[pymethods]
impl Lines {
    #[new]
    fn new(py: Python<'_>, client: &Client, task: u64, follow: bool) -> PyResult<Self> {
        let parts = client.get(py)?.task_output(task, if follow { Mode::Follow } else { Mode::Once });
        Ok(Lines(Local::new(Arc::new(Mutex::new(parts)))))
    }

    fn next(&self, py: Python<'_>) -> PyResult<Option<(Option<u64>, String)>> {
        let parts = self.0.get()?.clone();
        wait(py, async move {
            let mut parts = parts.lock().await;
            while let Some(part) = parts.try_next().await? {
                match part.content {
                    Content::Data(line) => return Ok(Some((Some(part.job), String::from_utf8_lossy(&line).into()))),
                    Content::Note(note) => return Ok(Some((None, note))),
                    _ => {}
                }
            }
            Ok(None)
        })
    }
}
