//! Reads and follows what jobs print.
//!
//! The output of a running job comes from its worker, and that of an ended job from the end that the cluster stores.
//!
//! ```no_run
//! use futures::TryStreamExt;
//! use moso_client::output::{Content, Mode};
//!
//! # async fn example(client: moso_client::Client, task: u64) -> moso_client::Result<()> {
//! let mut output = client.task_output(task, Mode::Follow);
//! while let Some(part) = output.try_next().await? {
//!     match part.content {
//!         Content::Data(line) => print!("{}: {}", part.job, String::from_utf8_lossy(&line)),
//!         Content::Note(note) => eprintln!("{note}"),
//!         _ => {}
//!     }
//! }
//! # Ok(())
//! # }
//! ```

mod part;
mod reader;
mod streams;
mod task;
mod transcript;

pub use part::{Content, Mode, Part};
