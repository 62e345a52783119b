//! Downloads from and uploads to the WebDAV servers in front of a site's storage.

use super::download::save;
use crate::error::{Error, IoContext as _, Result};
use adler2::Adler32;
use futures::TryStreamExt as _;
use reqwest::header::{CONTENT_LENGTH, HeaderName, IF_NONE_MATCH, LOCATION};
use reqwest::{Client, Response, StatusCode};
use std::path::Path;

/// Maximum number of redirects of an upload. A redirector names a disk server, or another redirector.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of a page that a server may show in place of a file, such as one for logging in.
const PAGE_BYTES_MAX: u64 = 1 << 20;
const ADVICE: &str = "check the storage, and whether it asks this machine to log in";

/// The address for HTTP, if the address of a replica of the file `name` has one.
pub fn address(replica: &str, name: &str) -> Option<String> {
    let (scheme, rest) = match replica.split_once("://")? {
        ("https" | "davs", rest) => ("https", rest),
        ("http" | "dav", rest) => ("http", rest),
        _ => return None,
    };
    // Rucio writes the name as it is. Only a signed address has more after it.
    let start = rest.strip_suffix(name).map(str::len).or_else(|| rest.rfind(&format!("{name}?")));
    let (path, query) = start.map_or((rest, ""), |start| (&rest[..start], &rest[start + name.len()..]));
    let encode = |c: char| match c.is_ascii_control() || "%#?;\\ ".contains(c) {
        true => format!("%{:02X}", c as u32),
        false => c.to_string(),
    };
    let name: String = name.chars().filter(|_| start.is_some()).map(encode).collect();
    Some(format!("{scheme}://{}{name}{query}", path.replace('#', "%23")))
}

/// Downloads a file. Fails if it has not this size or Adler-32, as far as they are known.
pub async fn fetch(http: &Client, address: &str, to: &Path, bytes: Option<u64>, adler32: Option<&str>) -> Result<()> {
    let (reply, mut sum) = (successful(http.get(address).send().await.map_err(failure)?)?, Adler32::new());
    let source = shown(&reply);
    let size = save(reply.bytes_stream().map_err(failure).inspect_ok(|part| sum.write_slice(part)), to).await?;
    compare(&source, (size, sum.checksum()), bytes, adler32)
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

/// Checks that the server has a file with this size and Adler-32. Success alone proves nothing, since a page for
/// logging in answers so too. Unless the server tells the checksum, or the size of a large file, the file is read back.
pub async fn verify(http: &Client, address: &str, bytes: u64, adler32: &str) -> Result<()> {
    let reply = http.head(address).header("Want-Digest", "adler32").send().await.map_err(failure)?;
    match reply.status().as_u16() {
        401 | 403 | 405 | 501 => return read_back(http, address, bytes, adler32).await,
        404 => return wrong("the server accepted the file, but does not have it".into()),
        _ => {}
    }
    let reply = successful(reply)?;
    let size = header(&reply, CONTENT_LENGTH).and_then(|size| size.parse::<u64>().ok());
    if let Some(size) = size.filter(|size| *size != bytes) {
        return wrong(format!("{} has {size} of the file's {bytes} bytes: {ADVICE}", shown(&reply)));
    }
    let digests = header(&reply, HeaderName::from_static("digest")).unwrap_or_default().to_ascii_lowercase();
    let sum =
        digests.split(',').find_map(|digest| u32::from_str_radix(digest.trim().strip_prefix("adler32=")?, 16).ok());
    match (size, sum) {
        (Some(size), Some(sum)) => compare(&shown(&reply), (size, sum), Some(bytes), Some(adler32)),
        (Some(size), None) if size > PAGE_BYTES_MAX => Ok(()),
        _ => read_back(http, address, bytes, adler32).await,
    }
}

async fn read_back(http: &Client, address: &str, bytes: u64, adler32: &str) -> Result<()> {
    let reply = successful(http.get(address).send().await.map_err(failure)?);
    let mut reply = reply.map_err(|error| error.during("an upload counts only if it can be read back".to_owned()))?;
    let (mut size, mut sum) = (0, Adler32::new());
    while size <= bytes
        && let Some(part) = reply.chunk().await.map_err(failure)?
    {
        size += part.len() as u64;
        sum.write_slice(&part);
    }
    compare(&shown(&reply), (size, sum.checksum()), Some(bytes), Some(adler32))
}

/// Compares the size and checksum of what an address has with those of the file.
fn compare(source: &str, (size, sum): (u64, u32), bytes: Option<u64>, adler32: Option<&str>) -> Result<()> {
    match (bytes, adler32.and_then(|wanted| u32::from_str_radix(wanted, 16).ok())) {
        (Some(bytes), _) if bytes != size => {
            wrong(format!("{source} has {size} of the file's {bytes} bytes: {ADVICE}"))
        }
        (_, Some(wanted)) if wanted != sum => {
            wrong(format!("{source} has the checksum {sum:08x}, and the file {wanted:08x}: {ADVICE}"))
        }
        _ => Ok(()),
    }
}

fn wrong(text: String) -> Result<()> {
    Err(Error::Storage { text, is_temporary: false })
}

/// The address that has answered, without its query, which may hold a credential.
fn shown(reply: &Response) -> String {
    let mut url = reply.url().clone();
    url.set_query(None);
    url.into()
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
    let is_busy = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
    Err(Error::Storage {
        text: format!("{} answers with status {status}", shown(&reply)),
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
    use axum::body::Body;
    use axum::http::{HeaderMap, Method, Uri};
    use axum::response::IntoResponse as _;
    use bytes::Bytes;
    use std::sync::{Arc, Mutex};

    /// A server whose behaviour the path chooses. Returns a client, the server's address, and what it has stored.
    async fn server() -> (Client, String, Arc<Mutex<Option<Bytes>>>) {
        let stored = Arc::new(Mutex::new(None::<Bytes>));
        let disk = stored.clone();
        let serve = async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
            let mut disk = disk.lock().unwrap();
            let redirect = |code, to| (StatusCode::from_u16(code).unwrap(), [(LOCATION, to)]).into_response();
            match (method.as_str(), uri.path(), uri.path()[1..].parse::<u16>()) {
                ("PUT", ..) if !headers.contains_key(CONTENT_LENGTH) => StatusCode::LENGTH_REQUIRED.into_response(),
                (_, "/portal", _) => redirect(302, "/login"),
                (_, "/login", _) => {
                    Body::from_stream(futures::stream::empty::<std::io::Result<Bytes>>()).into_response()
                }
                (_, "/page", _) => "<a>in</a>".into_response(),
                ("HEAD", "/headless", _) | ("HEAD" | "GET", "/secret", _) => StatusCode::FORBIDDEN.into_response(),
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
        let address = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(serve)).into_future());
        let _ = rustls::crypto::ring::default_provider().install_default();
        (Client::builder().no_proxy().build().unwrap(), address, stored)
    }

    /// Uploads and verifies "Wikipedia". Also returns what the server has stored.
    async fn upload(path: &str) -> (Result<()>, Option<Bytes>) {
        let (http, address, stored) = server().await;
        let address = address + path;
        let direct = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).build().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Wikipedia").unwrap();
        let result = async {
            assert!(put(&direct, file.path(), 9, &address).await?);
            verify(&http, &address, 9, "11e60398").await
        };
        let result = result.await;
        (result, stored.lock().unwrap().clone())
    }

    #[tokio::test]
    async fn an_upload_follows_redirects_with_the_whole_file() {
        for path in ["/disk", "/301", "/302", "/307", "/308", "/headless"] {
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
            ("/portal", "/login has 0 of the file's 9 bytes"),
            ("/page", "/page has the checksum"),
            ("/secret", "only if it can be read back"),
        ] {
            let error = upload(path).await.0.unwrap_err();
            assert!(error.to_string().contains(why) && !error.is_temporary(), "{path}: {error}");
        }
    }

    #[tokio::test]
    async fn a_page_does_not_pass_for_a_download() {
        let ((http, address, stored), to) = (server().await, tempfile::NamedTempFile::new().unwrap());
        *stored.lock().unwrap() = Some("Wikipedia".into());
        for (path, is_file) in [("/disk", true), ("/portal", false), ("/page", false)] {
            let fetched = fetch(&http, &format!("{address}{path}"), to.path(), Some(9), Some("11e60398")).await;
            assert_eq!(fetched.is_ok(), is_file, "{path}");
        }
    }

    #[test]
    fn webdav_is_http_and_each_name_has_its_own_address() {
        for (replica, name, expected) in [
            ("davs://x:2880/y", "y", "https://x:2880/y"),
            ("dav://x/a%20b/a#1", "a#1", "http://x/a%20b/a%231"),
            ("http://x/b%25c", "b%25c", "http://x/b%2525c"),
            ("http://x/d/q?x\\\t ", "d/q?x\\\t ", "http://x/d/q%3Fx%5C%09%20"),
            ("https://x/a#1?sign=%2F", "a#1", "https://x/a%231?sign=%2F"),
            ("https://x/a%231", "a#1", "https://x/a%231"),
        ] {
            assert_eq!(reqwest::Url::parse(&address(replica, name).unwrap()).unwrap().as_str(), expected);
        }
        assert_eq!(address("root://x//y", "y"), None);
    }
}
