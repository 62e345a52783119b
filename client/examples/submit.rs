//! Submits an array of commands and watches the task: `cargo run --example submit -- QUEUE`.

use futures::StreamExt;
use moso_client::v1::TaskSpec;
use moso_client::{Client, Command, Submission};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let queue = std::env::args().nth(1).ok_or("usage: submit QUEUE")?;
    let client = Client::from_env().await?;
    let task = TaskSpec {
        name: "example".into(),
        queue,
        priority: 1000,
        body_type: Command::BODY_TYPE.into(),
        body: Command::new(["echo", "hello"]).encode(),
        ..TaskSpec::default()
    };
    let reply = client.submit(Submission::new(task).array(10)).await?;
    println!("task {}, {} jobs", reply.task_id, reply.jobs);

    let mut views = client.watch_task(reply.task_id);
    while let Some(view) = views.next().await {
        let view = view?;
        let counts = view.counts.iter().map(|c| format!("{} {}", c.jobs, c.state));
        println!("{}: {}", view.state, counts.collect::<Vec<_>>().join(", "));
    }
    Ok(())
}
