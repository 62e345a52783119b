//! Runs jobs with a text as body, and prints it. Ends with Ctrl-C, after its current jobs. `cargo run --example worker
//! -- QUEUE`

use moso_client::{Client, Job, JobOutcome, Worker};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let queue = std::env::args().nth(1).ok_or("usage: worker QUEUE")?;
    let client = Client::from_env().await?;
    let worker = Worker::new(&client).queue(queue).slots(4).name("example");
    let handle = worker.handle();
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            handle.drain();
        }
    });
    let report = worker.run(run).await?;
    println!("{report:?}");
    Ok(())
}

async fn run(job: Job) -> JobOutcome {
    match std::str::from_utf8(&job.body) {
        Ok(text) => {
            println!("job {} (attempt {}): {text}", job.id, job.attempt);
            JobOutcome::finished().output(job.body.clone())
        }
        Err(error) => JobOutcome::failed("example", 1, error.to_string()).no_retry(),
    }
}
