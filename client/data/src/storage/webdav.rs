//! Downloads from and uploads to the WebDAV servers in front of a site's storage.

use super::download::save;
use crate::error::{Error, IoContext as _, Result};
use futures::TryStreamExt as _;
use reqwest::header::{CONTENT_LENGTH, HeaderName, IF_NONE_MATCH, LOCATION};
use reqwest::{Client, Response, StatusCode};
use std::path::Path;

/// Maximum number of redirects of an upload. A redirector names a disk server, or another redirector.
const REDIRECTS_MAX: usize = 10;

/// The address for HTTP, if a replica's address has one.
pub fn address(replica: &str) -> Option<String> {
    match replica.split_once("://")? {
        ("https" | "davs", rest) => Some(format!("https://{rest}")),
        ("http" | "dav", rest) => Some(format!("http://{rest}")),
        _ => None,
    }
}

pub async fn fetch(http: &Client, address: &str, to: &Path) -> Result<()> {
    let content = successful(http.get(address).send().await.map_err(failure)?)?;
    save(content.bytes_stream().map_err(failure), to).await.map(drop)
}

/// Uploads a file. `direct` must not follow redirects: it cannot send a streamed body again, and would turn some of
/// them into a GET that succeeds without storing anything.
///
/// Returns `false` if the server has a file at this address already, and keeps it.
pub async fn put(direct: &Client, from: &Path, bytes: u64, address: &str) -> Result<bool> {
    let mut address = address.to_owned();
    for _ in 0..=REDIRECTS_MAX {
        let file = tokio::fs::File::open(from).await.context(|| format!("cannot read {}", from.display()))?;
        let request = direct.put(&address).header(CONTENT_LENGTH, bytes).header(IF_NONE_MATCH, "*");
        let reply = request.body(file).send().await.map_err(failure)?;
        if reply.status() == StatusCode::PRECONDITION_FAILED {
            return Ok(false);
        }
        // 303 names a page about the result, not another place for the file.
        let is_redirect = matches!(reply.status().as_u16(), 301 | 302 | 307 | 308);
        match header(&reply, LOCATION).filter(|_| is_redirect).and_then(|next| reply.url().join(next).ok()) {
            Some(next) => address = next.into(),
            None => return successful(reply).map(|_| true),
        }
    }
    let text = format!("the server redirects more than {REDIRECTS_MAX} times");
    Err(Error::Storage { text, is_temporary: false })
}

/// Whether the server shows a file at this address. Not every server heeds the condition of an upload.
pub async fn exists(http: &Client, address: &str) -> Result<bool> {
    Ok(http.head(address).send().await.map_err(failure)?.status().is_success())
}

/// Deletes a file, if the server allows that.
pub async fn delete(http: &Client, address: &str) {
    if let Err(error) = http.delete(address).send().await.map_err(failure).and_then(successful) {
        tracing::warn!("cannot delete a file that is not registered: {error}");
    }
}

/// Checks that the server has a file with this size and, if it tells that, this Adler-32.
pub async fn verify(http: &Client, address: &str, bytes: u64, adler32: &str) -> Result<()> {
    let reply = http.head(address).header("Want-Digest", "adler32").send().await.map_err(failure)?;
    let wrong = |text| Err(Error::Storage { text, is_temporary: false });
    match reply.status() {
        // The server takes uploads, but does not tell this caller about files.
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Ok(()),
        StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED => return Ok(()),
        StatusCode::NOT_FOUND => return wrong("the server accepted the file, but does not have it".into()),
        _ => {}
    }
    let reply = successful(reply)?;
    let size = header(&reply, CONTENT_LENGTH).and_then(|size| size.parse::<u64>().ok());
    if let Some(size) = size.filter(|size| *size != bytes) {
        return wrong(format!("the server has {size} of the file's {bytes} bytes"));
    }
    let digests = header(&reply, HeaderName::from_static("digest")).unwrap_or_default().to_ascii_lowercase();
    let sum =
        digests.split(',').find_map(|digest| u32::from_str_radix(digest.trim().strip_prefix("adler32=")?, 16).ok());
    match sum.map(|sum| format!("{sum:08x}")).filter(|sum| sum != adler32) {
        Some(sum) => wrong(format!("the server's copy has the checksum {sum}, and the file {adler32}")),
        None => Ok(()),
    }
}

fn header(reply: &Response, name: HeaderName) -> Option<&str> {
    reply.headers().get(name)?.to_str().ok()
}

/// Only 2xx is success: a redirect that was not followed has stored or brought nothing.
fn successful(reply: Response) -> Result<Response> {
    let status = reply.status();
    if status.is_success() {
        return Ok(reply);
    }
    // The query of a redirect may hold a credential.
    let mut url = reply.url().clone();
    url.set_query(None);
    let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
    Err(Error::Storage {
        text: format!("{url} answers with status {status}"),
        is_temporary: is_busy || status.is_server_error(),
    })
}

fn failure(error: reqwest::Error) -> Error {
    let is_temporary = !error.is_builder() && !error.is_redirect();
    Error::storage(&error, is_temporary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{HeaderMap, Method, Uri};
    use axum::response::IntoResponse as _;
    use bytes::Bytes;
    use std::sync::{Arc, Mutex};

    /// Uploads and verifies "Wikipedia" at a server whose behaviour the path chooses. Also returns what it has stored.
    async fn upload(path: &str) -> (Result<()>, Option<Bytes>) {
        let stored = Arc::new(Mutex::new(None::<Bytes>));
        let disk = stored.clone();
        let serve = async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
            let mut disk = disk.lock().unwrap();
            let redirect = |code, to| (StatusCode::from_u16(code).unwrap(), [(LOCATION, to)]).into_response();
            match (method.as_str(), uri.path(), uri.path()[1..].parse::<u16>()) {
                ("PUT", ..) if !headers.contains_key(CONTENT_LENGTH) => StatusCode::LENGTH_REQUIRED.into_response(),
                ("PUT", _, Ok(code)) => redirect(code, "/disk"),
                ("PUT", "/loop", _) => redirect(307, "/loop"),
                ("PUT", "/nowhere", _) => StatusCode::TEMPORARY_REDIRECT.into_response(),
                ("PUT", path, _) => {
                    *disk = (path != "/lost").then(|| if path == "/cut" { body.slice(..4) } else { body });
                    StatusCode::CREATED.into_response()
                }
                (_, path, _) => match disk.clone() {
                    Some(file) => {
                        ([("Digest", if path == "/damaged" { "ADLER32=1" } else { "adler32=11E60398" })], file)
                            .into_response()
                    }
                    None => StatusCode::NOT_FOUND.into_response(),
                },
            }
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}{path}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(serve)).into_future());
        let _ = rustls::crypto::ring::default_provider().install_default();
        let http = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Wikipedia").unwrap();
        let result = async {
            assert!(put(&http, file.path(), 9, &address).await?);
            verify(&http, &address, 9, "11e60398").await
        };
        let result = result.await;
        (result, stored.lock().unwrap().clone())
    }

    #[tokio::test]
    async fn an_upload_follows_redirects_with_the_whole_file() {
        for path in ["/disk", "/301", "/302", "/307", "/308"] {
            let (result, stored) = upload(path).await;
            assert_eq!(
                (result.map_err(|error| error.to_string()), stored),
                (Ok(()), Some("Wikipedia".into())),
                "{path}"
            );
        }
    }

    #[tokio::test]
    async fn an_upload_that_is_not_stored_whole_fails() {
        for (path, why) in [
            ("/303", "status 303"),
            ("/nowhere", "status 307"),
            ("/loop", "more than 10 times"),
            ("/lost", "does not have it"),
            ("/cut", "4 of the file's 9 bytes"),
            ("/damaged", "checksum 00000001"),
        ] {
            let error = upload(path).await.0.unwrap_err();
            assert!(error.to_string().contains(why) && !error.is_temporary(), "{path}: {error}");
        }
    }

    #[test]
    fn webdav_is_http() {
        assert_eq!(address("davs://x:443/y").unwrap(), "https://x:443/y");
        assert_eq!(address("root://x//y"), None);
    }
}
