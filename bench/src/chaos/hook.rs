//! A web hook that counts the notifications it gets, each once.

use anyhow::{Context, Result};
use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

type Ids = Arc<Mutex<HashSet<String>>>;

pub struct Hook {
    /// Its address, without a path.
    pub server: String,
    ids: Ids,
    _serving: JoinSet<()>,
}

impl Hook {
    pub async fn start() -> Result<Hook> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("cannot start the webhook listener")?;
        let (server, ids) = (format!("http://{}", listener.local_addr()?), Ids::default());
        let (mut serving, seen) = (JoinSet::new(), ids.clone());
        serving.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(stream, seen.clone()));
            }
        });
        Ok(Hook { server, ids, _serving: serving })
    }

    /// Whether a notification has said that this task is done.
    pub fn knows_done(&self, task: u64) -> bool {
        let (ids, task) = (self.ids.lock().expect("nothing panics with this lock"), format!("-{task}-"));
        ids.iter().any(|id| id.contains(&task) && id.ends_with("-done"))
    }
}

async fn answer(stream: TcpStream, ids: Ids) -> std::io::Result<()> {
    let (mut stream, mut line, mut length) = (BufReader::new(stream), String::new(), 0);
    while stream.read_line(&mut line).await? > 2 {
        match line.trim_end().to_ascii_lowercase().split_once(": ") {
            Some(("content-length", value)) => length = value.parse().unwrap_or(0),
            Some(("idempotency-key", id)) => {
                ids.lock().expect("nothing panics with this lock").insert(id.to_owned());
            }
            _ => {}
        }
        line.clear();
    }
    stream.read_exact(&mut vec![0; length]).await?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await
}
