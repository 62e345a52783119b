//! Counts the words of each file in a folder: submits a job for each file, runs the jobs here, and sums them up.
//!
//! With `moso up` running: `cargo run --example count_words -- QUEUE FOLDER OUTPUT_FOLDER`

use moso_client::{Client, Command};
use moso_data::FileTask;
use moso_history::{History, Query};
use moso_runner::Runner;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Ok([queue, input, output]) = <[String; 3]>::try_from(std::env::args().skip(1).collect::<Vec<_>>()) else {
        return Err("usage: count_words QUEUE FOLDER OUTPUT_FOLDER".into());
    };
    let client = Client::from_env().await?;
    let command = Command::new(["sh", "-c", "wc -w < {input} > {output}"]);
    let task = FileTask::command(&queue, command).input(input).output(output).submit(&client).await?;

    let runner = Runner::new(&client).queue(&queue);
    let handle = runner.handle();
    let ended = async {
        let ended = client.wait_for_task(task.id()).await;
        handle.drain();
        Ok(ended?)
    };
    let (_, ended) = tokio::try_join!(runner.run(), ended)?;

    // Nodes write the history some seconds after the jobs have ended.
    let (history, query) = (History::of_cluster(&client).await?, Query::by(["state"]).only("task", task.id()));
    loop {
        let groups = history.sum(&query).await?;
        if groups.iter().map(|(_, sum)| sum.jobs).sum::<u64>() >= ended.jobs.into() {
            print!("{}", query.csv(&groups));
            return Ok(());
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}
