//! Buckets of S3 servers.

mod condition;
mod list;
mod request;
mod settings;
mod upload;

use super::Patience;
use super::download::Download;
use super::sums::Sums;
use super::webdav::header;
use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::overwrite::beside;
use crate::stamp;
use crate::writer::Writer;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use request::{Request, Server};
use reqwest::{Method, Response};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// The metadata in which moso keeps an object's checksum, who has written it, and which files beside it.
const ADLER32: &str = "x-amz-meta-adler32";
const WRITER: &str = "x-amz-meta-moso";
const ORIGIN: &str = "x-amz-meta-moso-owner";
const BESIDE: &str = "x-amz-meta-moso-beside";
/// Maximum number of buckets whose connections are kept.
const OPEN_MAX: usize = 64;

/// A bucket at the server that AWS's variables and files name, such as `AWS_ENDPOINT_URL` and `~/.aws/credentials`.
/// With `MOSO_` before their names, jobs do not see the variables.
#[derive(Clone)]
pub struct Bucket(Arc<Server>);

/// An object in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// Its whole key.
    pub key: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, Unix ms.
    pub written_ms: i64,
    /// Changes with its content.
    pub e_tag: Option<String>,
}

/// What the headers of a reply tell about an object.
struct Head {
    sums: Sums,
    e_tag: Option<String>,
    writer: Option<Writer>,
    beside: Vec<String>,
}

impl Head {
    fn of(reply: &Response) -> Head {
        let e_tag = header(reply, "etag");
        let is_encrypted = reply.headers().keys().any(|name| name.as_str().starts_with("x-amz-server-side-encryption"));
        // Unless an object is encrypted or was uploaded in parts, its tag is its MD5. rclone notes that of the others.
        let mut sums = Sums::parse(
            header(reply, "content-length").and_then(|bytes| bytes.parse().ok()),
            header(reply, ADLER32),
            e_tag.map(|tag| tag.trim_matches('"')).filter(|_| !is_encrypted || is_plainly_encrypted(reply)),
        );
        let noted =
            header(reply, "x-amz-meta-md5chksum").and_then(|sum| BASE64_STANDARD.decode(sum).ok()?.try_into().ok());
        sums.md5 = sums.md5.or(noted);
        Head {
            sums,
            e_tag: e_tag.map(str::to_owned),
            writer: header(reply, WRITER)
                .and_then(Writer::parse)
                .map(|writer| writer.with_origin(header(reply, ORIGIN))),
            beside: beside::decode(header(reply, BESIDE).unwrap_or_default()),
        }
    }

    fn version(&self) -> u64 {
        self.e_tag.as_deref().map_or(0, stamp::of_tag)
    }
}

/// Amazon encrypts every object, and keeps the MD5 as its tag if it uses its own key. Other servers do not.
fn is_plainly_encrypted(reply: &Response) -> bool {
    header(reply, "x-amz-server-side-encryption") == Some("AES256") && header(reply, "server") == Some("AmazonS3")
}

impl Bucket {
    /// Reads the server's settings. Nothing is sent yet.
    ///
    /// # Errors
    /// If the settings are malformed, or have no credentials.
    pub fn open(name: &str) -> Result<Bucket> {
        static OPEN: Mutex<BTreeMap<String, Bucket>> = Mutex::new(BTreeMap::new());
        let mut open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
        if !open.contains_key(name) {
            if open.len() >= OPEN_MAX {
                open.clear();
            }
            open.insert(name.to_owned(), Bucket(Arc::new(Server::new(name)?)));
        }
        Ok(open[name].clone())
    }

    /// Copies an object to a file, and checks the copy.
    ///
    /// # Errors
    /// If there is no such object, or the server fails.
    pub async fn fetch(&self, key: &str, to: &Path) -> Result<()> {
        self.download(key, 0, to, &Patience::brief()).await.map_err(|error| error.during(self.location(key)))
    }

    /// Copies a file to an object, which appears once it is complete, and replaces any other.
    ///
    /// # Errors
    /// If the file cannot be read, or the server fails.
    pub async fn put(&self, from: &Path, key: &str) -> Result<()> {
        let put = self.upload(from, key, Writer::ANYBODY, &[], &Patience::brief()).await;
        put.map(drop).map_err(|error| error.during(self.location(key)))
    }

    /// `version`: that which the object must have, or 0.
    pub(super) async fn download(&self, key: &str, version: u64, to: &Path, patience: &Patience) -> Result<()> {
        let mut copy = Download::new(Some(to));
        match self.read(key, version, &mut copy, patience).await? {
            // The damage may have come on the way.
            file if file.check(&copy.sums(), "").is_err() => copy.restart(),
            _ => return Ok(()),
        }
        let file = self.read(key, version, &mut copy, patience).await?;
        let advice = if file.needs_md5() {
            "; if this server's ETags are not MD5 checksums, set MOSO_AWS_ETAG_IS_MD5=false"
        } else {
            ""
        };
        file.check(&copy.sums(), "the copy").map_err(|error| Error::Corrupt(format!("{error}{advice}")))
    }

    /// Gets all of an object, in as many requests as it takes. Returns what its server says about it.
    async fn read(&self, key: &str, version: u64, copy: &mut Download, patience: &Patience) -> Result<Sums> {
        let mut head = None;
        loop {
            let before = copy.bytes();
            match self.read_rest(key, version, &mut head, copy, patience).await {
                Err(error) => {
                    if copy.bytes() > before {
                        patience.goes_on();
                    }
                    patience.wait(error).await?;
                }
                read => return read,
            }
        }
    }

    /// `first`: the head of the reply with which the copy has begun.
    async fn read_rest(
        &self,
        key: &str,
        version: u64,
        first: &mut Option<Head>,
        copy: &mut Download,
        patience: &Patience,
    ) -> Result<Sums> {
        let range = copy.range(first.as_ref().and_then(|head| head.sums.bytes));
        let headers = range.iter().map(|(name, value)| (name.to_string(), value.to_str().unwrap_or_default().into()));
        let reply = self.0.send(&Request { key, headers: headers.collect(), ..Request::default() }, patience).await??;
        let (mut now, is_whole) = (Head::of(&reply), reply.status() == reqwest::StatusCode::OK);
        now.sums.md5 = now.sums.md5.filter(|_| self.0.has_md5_tags());
        if stamp::are_other_versions(version, now.version()) {
            refuse!(
                "the object was replaced after it was listed or written: if it is an input, run `moso retry` to \
                 use the current version"
            );
        }
        let head = match first {
            Some(head) if !is_whole && head.e_tag != now.e_tag => {
                copy.restart();
                return Err(Error::Storage {
                    text: "the object was replaced during the operation".into(),
                    is_temporary: true,
                });
            }
            Some(head) if !is_whole => head,
            first => first.insert(now),
        };
        copy.take(reply, &head.sums, "the S3 server", patience).await.map(|()| head.sums)
    }

    /// `Ok(None)`: there is no such object.
    async fn head(&self, key: &str, patience: &Patience) -> Result<Option<Head>> {
        match self.0.send(&Request { method: Method::HEAD, key, ..Request::default() }, patience).await? {
            Err(failure) if failure.status == 404 => Ok(None),
            answer => Ok(Some(Head::of(&answer?))),
        }
    }

    /// An object as an input. `None`: there is none.
    pub(crate) async fn input(&self, key: &str) -> Result<Option<Input>> {
        let head = self.head(key, &Patience::brief()).await?;
        Ok(head.map(|head| Input::of_version(self.location(key), head.sums.bytes.unwrap_or(0), head.version())))
    }

    /// Refuses a key that an object has which the writer may not replace.
    pub(crate) async fn check_free(&self, key: &str, writer: Writer) -> Result<()> {
        match self.head(key, &Patience::brief()).await? {
            Some(head) => writer.check(head.writer, &self.location(key)),
            None => Ok(()),
        }
    }

    /// Who has written an object. `None`: not moso, or there is no such object.
    pub(crate) async fn author(&self, key: &str) -> Result<Option<Writer>> {
        Ok(self.head(key, &Patience::brief()).await?.and_then(|head| head.writer))
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<()> {
        let (request, patience) = (Request { method: Method::DELETE, key, ..Request::default() }, Patience::brief());
        self.0.send(&request, &patience).await??;
        Ok(())
    }

    fn location(&self, key: &str) -> Location {
        Location::S3 { bucket: self.0.bucket.clone(), key: key.to_owned() }
    }
}
