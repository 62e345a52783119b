//! HTTP/1.1 requests written by hand, so that tests can send any.

use super::DEADLINE;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;
use std::io::Write as _;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    pub code: u16,
    pub body: String,
}

impl Reply {
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("no JSON ({error}): {self:?}"))
    }

    /// A value of a body that is a form, as PanDA's old API answers.
    pub fn pair(&self, key: &str) -> Option<String> {
        form_urlencoded::parse(self.body.as_bytes()).find(|(k, _)| k == key).map(|(_, value)| value.into_owned())
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    out.write_all(bytes).unwrap();
    out.finish().unwrap()
}

/// Sends a request and reads until the server closes the connection. `None`: it closed it without a reply.
pub async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, head: &str, body: &[u8]) -> Option<Reply> {
    let reply = async {
        // The server may answer and hang up before it has read everything.
        let _ = stream.write_all(head.as_bytes()).await;
        let _ = stream.write_all(body).await;
        let _ = stream.flush().await;
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes).await;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let (head, body) = text.split_once("\r\n\r\n")?;
        let code = head.split(' ').nth(1)?.parse().ok()?;
        let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
        Some(Reply { code, body: if chunked { unchunked(body) } else { body.to_owned() } })
    };
    tokio::time::timeout(DEADLINE, reply).await.expect("the server answers in time")
}

fn unchunked(mut text: &str) -> String {
    let mut out = String::new();
    while let Some((size, rest)) = text.split_once("\r\n") {
        let size = usize::from_str_radix(size.trim(), 16).unwrap_or(0);
        if size == 0 || rest.len() < size {
            break;
        }
        out += &rest[..size];
        text = rest[size..].trim_start_matches("\r\n");
    }
    out
}

/// The head of a request with these further lines, for a body of `length` bytes.
pub fn head(address: &str, verb: &str, path: &str, lines: &[&str], length: usize) -> String {
    let lines: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
    format!("{verb} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{lines}Content-Length: {length}\r\n\r\n")
}

/// Sends a request over plain text. `None`: the server hung up, or could not be reached.
pub async fn raw(address: &str, head: &str, body: &[u8]) -> Option<Reply> {
    exchange(TcpStream::connect(address).await.ok()?, head, body).await
}

pub async fn request(address: &str, verb: &str, path: &str, lines: &[&str], body: &[u8]) -> Reply {
    let head = head(address, verb, path, lines, body.len());
    raw(address, &head, body).await.unwrap_or_else(|| panic!("{verb} {path}: the server hung up"))
}

pub async fn get(address: &str, path: &str) -> Reply {
    request(address, "GET", path, &["Accept: application/json"], b"").await
}

pub async fn post(address: &str, path: &str, body: &Value) -> Reply {
    let body = body.to_string();
    request(address, "POST", path, &["Content-Type: application/json"], body.as_bytes()).await
}

/// Posts gzipped JSON without saying that it is gzipped, as pilots do.
pub async fn post_gzip(address: &str, path: &str, body: &Value) -> Reply {
    let body = gzip(body.to_string().as_bytes());
    request(address, "POST", path, &["Content-Type: application/json"], &body).await
}

/// Posts a form and accepts JSON, as the pilots' `curl` does.
pub async fn post_form(address: &str, path: &str, body: &Value) -> Reply {
    let mut form = form_urlencoded::Serializer::new(String::new());
    for (key, value) in body.as_object().unwrap() {
        form.append_pair(key, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    let lines = ["Content-Type: application/x-www-form-urlencoded", "Accept: application/json"];
    request(address, "POST", path, &lines, form.finish().as_bytes()).await
}

/// Posts a file as the part `file` of a form. An empty token is not sent.
pub async fn upload(address: &str, path: &str, name: &str, bytes: &[u8], token: &str) -> Reply {
    let head = format!("--b7f\r\nContent-Disposition: form-data; name=\"file\"; filename=\"{name}\"\r\n\r\n");
    let body = [head.as_bytes(), bytes, b"\r\n--b7f--\r\n"].concat();
    let authorization = format!("Authorization: Bearer {token}");
    let mut lines = vec!["Content-Type: multipart/form-data; boundary=b7f", "Accept: application/json"];
    if !token.is_empty() {
        lines.push(&authorization);
    }
    request(address, "POST", path, &lines, &body).await
}
