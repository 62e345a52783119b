//! Polls a job or a task for output, and presents that as a stream.

use super::part::{Mode, Part, Sink};
use super::reader::Reader;
use super::task::TaskReader;
use super::transcript::Transcript;
use crate::client::Client;
use crate::error::Result;
use futures::stream::{self, BoxStream, StreamExt as _};
use std::time::Duration;
use tokio::sync::mpsc;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many parts are read ahead of the consumer.
const QUEUED_MAX: usize = 64;

impl Client {
    /// The output of a job's attempt, exactly as it was printed. [`Mode::Follow`] continues with later attempts.
    /// The stream ends after its first error.
    pub fn job_output(&self, job: u64, attempt: u32, mode: Mode) -> BoxStream<'static, Result<Part>> {
        Source::Job(Box::new(Reader::new(Transcript::new(job, attempt.max(1)), mode))).into_stream(self.clone(), mode)
    }

    /// The output of the latest attempts of a task's jobs. Each part with data is one line, including its line end.
    /// The stream ends after its first error.
    pub fn task_output(&self, task: u64, mode: Mode) -> BoxStream<'static, Result<Part>> {
        Source::Task(Box::new(TaskReader::new(task, mode))).into_stream(self.clone(), mode)
    }
}

enum Source {
    Job(Box<Reader>),
    Task(Box<TaskReader>),
}

impl Source {
    fn into_stream(self, client: Client, mode: Mode) -> BoxStream<'static, Result<Part>> {
        let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
        let producer = stream::once(self.run(client, Sink(sender), mode)).flat_map(|()| stream::empty());
        stream::select(stream::poll_fn(move |context| receiver.poll_recv(context)), producer).boxed()
    }

    async fn run(mut self, client: Client, sink: Sink, mode: Mode) {
        let mut is_failing = false;
        loop {
            match self.poll(&client, &sink).await {
                Ok(is_done) if is_done || mode == Mode::Once => return,
                Ok(_) => is_failing = false,
                Err(error) if mode == Mode::Follow && error.is_retryable() => {
                    if !std::mem::replace(&mut is_failing, true) {
                        sink.note(format!("waiting for the cluster: {error}")).await;
                    }
                }
                Err(error) => return drop(sink.0.send(Err(error)).await),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends what is new, and returns whether that was all.
    async fn poll(&mut self, client: &Client, sink: &Sink) -> Result<bool> {
        match self {
            Source::Task(reader) => reader.poll(client, sink).await,
            Source::Job(reader) => {
                let job = client.job(reader.job()).await?;
                let has_ended = job.ended_ms > 0;
                let result = reader.poll(client, Some(job)).await;
                sink.send(reader.take_parts()).await;
                result.map(|()| has_ended && reader.completed().is_some())
            }
        }
    }
}
