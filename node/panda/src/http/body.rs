//! Reads the body of a request, which is JSON or a form, and may be gzipped, whatever the headers say.

use crate::http::args::Args;
use crate::limits::{BODY_BYTES_MAX, LARGE_BODIES_MAX, SMALL_BODY_BYTES};
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use futures::StreamExt as _;
use serde_json::{Map, Value};
use std::io::Read as _;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of arguments in one form or query.
const PAIRS_MAX: usize = 10_000;
/// The first bytes of every gzip file.
const GZIP: [u8; 2] = [0x1f, 0x8b];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadBody {
    pub code: StatusCode,
    pub message: String,
}

impl BadBody {
    fn new(code: StatusCode, message: impl Into<String>) -> Self {
        BadBody { code, message: format!("ERROR : {}", message.into()) }
    }

    pub fn respond(self) -> Response {
        crate::http::reply::text(self.code, self.message)
    }
}

/// Reads bodies. Large ones take turns, to bound the memory that they use.
pub struct Reader {
    large: Semaphore,
    time: Duration,
}

impl Reader {
    /// `time`: the maximum time for each body to arrive.
    pub fn new(time: Duration) -> Self {
        Reader { large: Semaphore::new(LARGE_BODIES_MAX), time }
    }

    pub async fn args(&self, headers: &HeaderMap, body: Body) -> Result<Args, BadBody> {
        let slow = |_| {
            BadBody::new(
                StatusCode::REQUEST_TIMEOUT,
                format!("reading the request body timed out after {:?}", self.time),
            )
        };
        tokio::time::timeout(self.time, self.read(headers, body)).await.map_err(slow)?
    }

    async fn read(&self, headers: &HeaderMap, body: Body) -> Result<Args, BadBody> {
        let too_large = || {
            BadBody::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the body is too large: the limit is {BODY_BYTES_MAX} bytes"),
            )
        };
        let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        if length.is_some_and(|length| length > BODY_BYTES_MAX) {
            return Err(too_large());
        }
        let mut data = body.into_data_stream();
        let mut bytes = BytesMut::new();
        let mut permit = None;
        while let Some(next) = data.next().await {
            let broken =
                |error| BadBody::new(StatusCode::BAD_REQUEST, format!("cannot read the request body: {error}"));
            let next = next.map_err(broken)?;
            if bytes.len() + next.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }
            if permit.is_none() && bytes.len() + next.len() > SMALL_BODY_BYTES {
                permit = Some(self.large.acquire().await.expect("never closed"));
            }
            bytes.extend_from_slice(&next);
        }
        // A small gzip body may inflate to a large one.
        if bytes.starts_with(&GZIP) && permit.is_none() && bytes.len() > SMALL_BODY_BYTES / 32 {
            permit = Some(self.large.acquire().await.expect("never closed"));
        }
        let args = parse(headers, inflate(bytes.freeze())?);
        drop(permit);
        args
    }
}

/// Inflates gzip, and returns anything else as it is.
fn inflate(bytes: Bytes) -> Result<Bytes, BadBody> {
    if !bytes.starts_with(&GZIP) {
        return Ok(bytes);
    }
    let mut out = Vec::with_capacity(bytes.len().saturating_mul(3).min(BODY_BYTES_MAX));
    let mut from = MultiGzDecoder::new(&*bytes).take(BODY_BYTES_MAX as u64 + 1);
    from.read_to_end(&mut out).map_err(|error| {
        BadBody::new(StatusCode::BAD_REQUEST, format!("the request body is not gzip data: {error}"))
    })?;
    if out.len() > BODY_BYTES_MAX {
        let message = format!("the body is too large: the limit is {BODY_BYTES_MAX} bytes after decompression");
        return Err(BadBody::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    Ok(out.into())
}

fn parse(headers: &HeaderMap, bytes: Bytes) -> Result<Args, BadBody> {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let is_form = kind.to_ascii_lowercase().starts_with("application/x-www-form-urlencoded");
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok(Args { texts: is_form, ..Args::default() });
    }
    if is_form {
        return pairs(&bytes);
    }
    match serde_json::from_slice(&bytes) {
        Ok(Value::Object(map)) => Ok(Args { map, texts: false }),
        Ok(_) => Err(BadBody::new(StatusCode::BAD_REQUEST, "the request body must be a JSON object")),
        Err(error) => Err(BadBody::new(StatusCode::BAD_REQUEST, format!("the body is not JSON: {error}"))),
    }
}

pub fn query(text: &str) -> Result<Args, BadBody> {
    pairs(text.as_bytes())
}

/// Reads `key=value&…`. A repeated key makes a list.
fn pairs(bytes: &[u8]) -> Result<Args, BadBody> {
    let mut map = Map::new();
    for (count, (key, value)) in form_urlencoded::parse(bytes).enumerate() {
        if count == PAIRS_MAX {
            return Err(BadBody::new(
                StatusCode::BAD_REQUEST,
                format!("the request has more than {PAIRS_MAX} arguments"),
            ));
        }
        let value = Value::String(value.into_owned());
        match map.entry(key.into_owned()) {
            serde_json::map::Entry::Vacant(entry) => drop(entry.insert(value)),
            serde_json::map::Entry::Occupied(mut entry) => match entry.get_mut() {
                Value::Array(list) => list.push(value),
                one => *one = Value::Array(vec![one.take(), value]),
            },
        }
    }
    Ok(Args { map, texts: true })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use std::io::Write as _;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut out = GzEncoder::new(Vec::new(), Compression::fast());
        out.write_all(bytes).unwrap();
        out.finish().unwrap()
    }

    async fn read(kind: &str, body: impl Into<Body>) -> Result<Args, BadBody> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, kind.parse().unwrap());
        Reader::new(Duration::from_secs(60)).args(&headers, body.into()).await
    }

    #[tokio::test]
    async fn a_body_is_json_or_a_form_and_may_be_gzip() {
        for body in [br#"{"a": 1}"#.to_vec(), gzip(br#"{"a": 1}"#)] {
            let args = read("application/json", body).await.unwrap();
            assert_eq!((args.map["a"].as_i64(), args.texts), (Some(1), false));
        }
        let args = read("application/x-www-form-urlencoded", "a=1&b=x+y&b=%2F").await.unwrap();
        assert_eq!(args.map["b"], serde_json::json!(["x y", "/"]));
        assert!(args.texts && args.map["a"] == "1");
        assert!(read("application/json", "").await.unwrap().map.is_empty());
    }

    #[tokio::test]
    async fn bad_bodies_are_refused_before_they_use_much_memory() {
        let code = |result: Result<Args, BadBody>| result.unwrap_err().code;
        assert_eq!(code(read("application/json", "{").await), StatusCode::BAD_REQUEST);
        assert_eq!(code(read("application/json", "[1]").await), StatusCode::BAD_REQUEST);
        assert_eq!(code(read("application/json", vec![0x1f, 0x8b, 1, 2]).await), StatusCode::BAD_REQUEST);
        let half = gzip(&[b' '; 100_000]);
        assert_eq!(code(read("application/json", half[..half.len() / 2].to_vec()).await), StatusCode::BAD_REQUEST);
        let bomb = gzip(&vec![b' '; BODY_BYTES_MAX + 1]);
        assert_eq!(code(read("application/json", bomb).await), StatusCode::PAYLOAD_TOO_LARGE);
        let deep = "[".repeat(100_000);
        assert_eq!(code(read("application/json", deep).await), StatusCode::BAD_REQUEST);
        assert_eq!(code(read("application/json", vec![b' '; BODY_BYTES_MAX + 1]).await), StatusCode::PAYLOAD_TOO_LARGE);
    }

    #[tokio::test]
    async fn a_body_that_stops_coming_is_cut_off() {
        let stream = futures::stream::iter([Ok::<_, std::io::Error>(Bytes::from_static(b"{"))]);
        let body = Body::from_stream(futures::StreamExt::chain(stream, futures::stream::pending()));
        let refused = Reader::new(Duration::from_millis(20)).args(&HeaderMap::new(), body).await.unwrap_err();
        assert_eq!(refused.code, StatusCode::REQUEST_TIMEOUT);
        assert!(refused.message.contains("timed out after 20ms"), "{}", refused.message);
    }
}
