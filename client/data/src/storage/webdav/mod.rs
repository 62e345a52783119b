//! Downloads from and uploads to the WebDAV servers in front of a site's storage.

use super::body;
use super::download::Download;
use super::patience::{Motion, Patience};
use super::sums::Sums;
use crate::error::{Error, Result};
use percent_encoding::percent_decode_str;
use reqwest::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HeaderMap, HeaderValue, IF_NONE_MATCH, LOCATION};
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode, Url};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of redirects. A redirector names a disk server, or another redirector.
const REDIRECTS_MAX: usize = 10;
/// How long the body of an upload waits for an early answer, such as a redirect: at first, and after a connection has
/// broken. A server that has answered hangs up, and a client that is still writing may never see why.
const HOLDS: [Duration; 2] = [Duration::from_millis(20), Duration::from_secs(3)];

/// The caller's way to all WebDAV servers.
pub struct Doors {
    /// It follows no redirects: it could not send a file again, and would drop the token.
    pub http: Client,
    pub token: fn() -> Option<String>,
    /// Says which certificate `http` shows.
    pub certificate: Box<dyn Fn() -> String + Send + Sync>,
}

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

impl Doors {
    /// Gets a file, or the rest of it. The caller checks what has come.
    pub async fn fetch(&self, address: &str, file: &Sums, to: &mut Download, patience: &Patience) -> Result<()> {
        let reply = self.successful(self.send(Method::GET, address, to.range(file.bytes), None, patience).await?)?;
        let (server, has_length) = (shown(reply.url()), reply.content_length().is_some());
        let (before, is_part) = (to.bytes(), reply.status() == StatusCode::PARTIAL_CONTENT);
        to.take(reply, file, &server, patience).await?;
        // Without a length, a connection that breaks looks like the end of the file.
        match file.bytes.filter(|all| (is_part || !has_length) && (before + 1..*all).contains(&to.bytes())) {
            Some(all) => {
                let text = format!("{server} sent only {} of the file's {all} bytes", to.bytes());
                Err(Error::Storage { text, is_temporary: true })
            }
            None => Ok(()),
        }
    }

    /// Uploads a file. Returns `false` if the server has a file at this address already, and keeps it.
    pub async fn put(&self, from: &Path, bytes: u64, address: &str, patience: &Patience) -> Result<bool> {
        let mut headers = HeaderMap::from_iter([
            (CONTENT_LENGTH, bytes.into()),
            (IF_NONE_MATCH, HeaderValue::from_static("*")),
            // XRootD takes the rest of a body that it has turned away for the next request.
            (CONNECTION, HeaderValue::from_static("close")),
        ]);
        // dCache redirects only after this.
        headers.extend((bytes > 0).then(|| (EXPECT, HeaderValue::from_static("100-continue"))));
        let (mut hold, mut has_folder) = (HOLDS[0], false);
        loop {
            let reply =
                match self.send(Method::PUT, address, headers.clone(), Some((from, bytes, hold)), patience).await {
                    Err(error) if error.is_temporary() && std::mem::replace(&mut hold, HOLDS[1]) < HOLDS[1] => continue,
                    reply => reply?,
                };
            match reply.status().as_u16() {
                412 if hold == HOLDS[0] => return Ok(false),
                412 => {
                    let text = format!("an interrupted upload left a partial file at {}", shown(reply.url()));
                    return Err(Error::Storage { text, is_temporary: true });
                }
                417 if headers.remove(EXPECT).is_some() => {}
                // RFC 4918 asks for 409 if the folder is missing. Apache answers 403, and others 404.
                403 | 404 | 409 if !std::mem::replace(&mut has_folder, true) => {
                    self.make_folders(address, patience).await?;
                }
                // nginx answers 500 if the directory is missing. If it exists, the server has an outage.
                500 if !std::mem::replace(&mut has_folder, true) && self.make_folders(address, patience).await? => {}
                _ => return self.successful(reply).map(|_| true),
            }
        }
    }

    /// Creates the folders above a file, and returns whether any was missing. A refusal is left for the next upload to
    /// report.
    async fn make_folders(&self, address: &str, patience: &Patience) -> Result<bool> {
        let path = address.split('?').next().unwrap_or_default();
        let folders: Vec<&str> = path.match_indices('/').skip(3).map(|(at, _)| &path[..=at]).collect();
        let method = Method::from_bytes(b"MKCOL").expect("the name is a token");
        let make = async |folder: &str| self.send(method.clone(), folder, HeaderMap::new(), None, patience).await;
        let (mut missing, mut is_created) = (folders.len(), false);
        while missing > 0 {
            let status = make(folders[missing - 1]).await?.status().as_u16();
            if !matches!(status, 404 | 409) {
                is_created = status == 201;
                break;
            }
            missing -= 1;
        }
        for folder in &folders[missing..] {
            make(folder).await?;
        }
        Ok(is_created || missing < folders.len())
    }

    /// Whether the server shows a file at this address. Not every server heeds the condition of an upload.
    pub async fn exists(&self, address: &str, patience: &Patience) -> Result<bool> {
        let reply = self.send(Method::HEAD, address, HeaderMap::new(), None, patience).await?;
        match self.successful(reply) {
            Err(error) if error.is_temporary() => Err(error),
            reply => Ok(reply.is_ok()),
        }
    }

    /// Deletes a file, if the server allows that.
    pub async fn delete(&self, address: &str, patience: &Patience) -> Result<()> {
        let reply = self.send(Method::DELETE, address, HeaderMap::new(), None, patience).await?;
        self.successful(reply).map(drop).or_else(|error| if error.is_temporary() { Err(error) } else { Ok(()) })
    }

    /// Checks that the server has a file with this size and Adler-32. Success alone proves nothing, since a page for
    /// logging in answers so too. Unless the server tells the checksum, the file is read back.
    pub async fn verify(&self, address: &str, file: &Sums, patience: &Patience) -> Result<()> {
        let wanted =
            HeaderMap::from_iter([("want-digest".try_into().expect("a name"), HeaderValue::from_static("adler32"))]);
        let reply = self.send(Method::HEAD, address, wanted, None, patience).await?;
        match reply.status().as_u16() {
            400 | 401 | 403 | 405 | 501 => {}
            404 => return Err(Error::Corrupt("the server accepted the file, but now reports it as missing".into())),
            _ => {
                let reply = self.successful(reply)?;
                let digests = header(&reply, "digest").unwrap_or_default().to_ascii_lowercase();
                let sum = digests.split(',').find_map(|digest| digest.trim().strip_prefix("adler32="));
                let told = Sums::parse(header(&reply, "content-length").and_then(|size| size.parse().ok()), sum, None);
                file.check(&told, &shown(reply.url()))?;
                if told.bytes.is_some() && told.adler32.is_some() {
                    return Ok(());
                }
            }
        }
        let mut copy = Download::new(None);
        let read = self.fetch(address, file, &mut copy, patience).await;
        read.map_err(|error| error.during("cannot read back the upload to verify it"))?;
        file.check(&copy.sums(), address.split('?').next().unwrap_or_default())
    }

    /// Sends a request, with a file of this size as its body, and again wherever it is redirected.
    async fn send(
        &self,
        method: Method,
        address: &str,
        headers: HeaderMap,
        file: Option<(&Path, u64, Duration)>,
        patience: &Patience,
    ) -> Result<Response> {
        let mut url =
            Url::parse(address).map_err(|error| Error::Refused(format!("{address} is not a valid URL: {error}")))?;
        for _ in 0..=REDIRECTS_MAX {
            let (server, motion) = (shown(&url), Arc::new(Motion::default()));
            let mut request = self.request(method.clone(), &url).headers(headers.clone());
            match file {
                Some((path, bytes, hold)) => request = request.body(body::of(path, 0..bytes, hold, &motion)?),
                // Summing a large file takes the server minutes.
                None => motion.is_sent.store(headers.contains_key("want-digest"), std::sync::atomic::Ordering::Relaxed),
            }
            let sent = async { request.send().await.map_err(|error| Error::http(&server, error)) };
            let reply = patience.watch(&server, &motion, sent).await?;
            // 303 names a page about the result of an upload, not another place for the file.
            let is_redirect = matches!((reply.status().as_u16(), file), (301 | 302 | 307 | 308, _) | (303, None));
            match reply.headers().get(LOCATION).filter(|_| is_redirect) {
                Some(next) => url = redirected(&url, &String::from_utf8_lossy(next.as_bytes()))?,
                None => return Ok(reply),
            }
        }
        let text = format!("{} redirects more than {REDIRECTS_MAX} times", shown(&url));
        Err(Error::Storage { text, is_temporary: false })
    }

    fn request(&self, method: Method, url: &Url) -> RequestBuilder {
        // S3 refuses a signed address that comes with a token.
        let is_signed = url.query().is_some_and(|query| query.contains("Signature="));
        let token = (self.token)().filter(|_| is_private(url) && !is_signed);
        token.into_iter().fold(self.http.request(method, url.clone()), RequestBuilder::bearer_auth)
    }

    /// Only 2xx is success: a redirect that was not followed has stored or brought nothing.
    fn successful(&self, reply: Response) -> Result<Response> {
        let (status, server) = (reply.status(), shown(reply.url()));
        let mut text = format!("{server} responded with status {status}");
        match status.as_u16() {
            200..300 => return Ok(reply),
            401 | 403 => {
                let token = match (self.token)() {
                    None => "no token (BEARER_TOKEN_FILE)",
                    Some(_) if is_private(reply.url()) => "a token, which may have expired or lack this permission,",
                    Some(_) => "no token, because the connection is not encrypted,",
                };
                text += &format!(": the request was sent with {token} and {}", (self.certificate)());
            }
            _ => {}
        }
        Err(Error::Storage { text, is_temporary: is_outage(status) || status == StatusCode::LOCKED })
    }
}

/// Whether a server that answers so may do better later. One that is full or lacks a method will not.
pub fn is_outage(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504 | 520..)
}

/// Whether nobody else can read what is sent to an address.
fn is_private(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    url.scheme() == "https" || host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// The address that a redirect names. XRootD does not escape the file's name in it, which would name another file.
fn redirected(from: &Url, location: &str) -> Result<Url> {
    let escaped = from.path().rsplit('/').next().unwrap_or_default();
    let name = percent_decode_str(escaped).decode_utf8_lossy();
    let is_raw = name.contains(['%', '#', '?']) && !location.contains(escaped);
    let location = if is_raw { location.replacen(&name.replace(' ', "%20"), escaped, 1) } else { location.to_owned() };
    let wrong = |why: &str| Error::Storage {
        text: format!("cannot follow the redirect from {}: {why}", shown(from)),
        is_temporary: false,
    };
    match from.join(&location) {
        Ok(_) if is_raw && name.contains('?') => Err(wrong("the new URL truncates the file name at '?'")),
        next => next.map_err(|_| wrong("the new URL is invalid")),
    }
}

/// An address without its query, which may hold a credential.
fn shown(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

pub fn header<'a>(reply: &'a Response, name: &str) -> Option<&'a str> {
    reply.headers().get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests;
