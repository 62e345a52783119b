//! Writes an object. The server checks each part by its MD5, and an upload goes on after an outage with the parts that
//! are missing.

use super::condition::Condition;
use super::request::{Failure, Request, read};
use super::{ADLER32, BESIDE, Bucket, Head, ORIGIN, WRITER};
use crate::error::{Error, IoContext as _, Result, refuse};
use crate::overwrite::beside;
use crate::stamp;
use crate::storage::Patience;
use crate::storage::download::Download;
use crate::storage::sums::Sums;
use crate::writer::Writer;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::Method;
use serde::Deserialize;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Size of a part, unless a file would then have more than S3 allows.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;
/// Maximum number of parts that are sent at a time.
const AT_ONCE: usize = 4;
/// Maximum number of uploads of a file that arrives damaged, or whose parts the server has forgotten.
const UPLOADS_MAX: u32 = 3;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Reply {
    upload_id: String,
    e_tag: Option<String>,
}

struct Upload<'a> {
    bucket: &'a Bucket,
    key: &'a str,
    from: &'a Path,
    bytes: u64,
    sums: Sums,
    writer: Writer,
    beside: &'a [String],
    patience: &'a Patience,
    /// A server has named another MD5 than it was sent. Some do so for every object.
    is_doubtful: AtomicBool,
}

impl Bucket {
    /// Returns the size and the version of the object.
    pub(crate) async fn upload(
        &self,
        from: &Path,
        key: &str,
        writer: Writer,
        beside: &[String],
        patience: &Patience,
    ) -> Result<(u64, u64)> {
        let bytes = from.metadata().context(|| format!("cannot read {}", from.display()))?.len();
        let sums = Sums::of(from, 0..bytes, bytes <= PART_BYTES).await?;
        let is_doubtful = AtomicBool::new(false);
        let upload = Upload { bucket: self, key, from, bytes, sums, writer, beside, patience, is_doubtful };
        let mut uploads = 1;
        loop {
            match upload.run().await {
                Err(Error::Corrupt(_)) if uploads < UPLOADS_MAX => uploads += 1,
                uploaded => return uploaded.map(|version| (bytes, version)),
            }
        }
    }
}

impl Upload<'_> {
    async fn run(&self) -> Result<u64> {
        let there = self.patience.retry(|| self.look()).await?;
        there.iter().try_for_each(|head| self.writer.check(head.writer, &self.bucket.location(self.key)))?;
        if let Some(there) = &there {
            self.patience.retry(|| self.remove_stale(there)).await?;
        }
        let e_tag = match self.sums.md5 {
            Some(_) => self.in_one(there.as_ref()).await?,
            None => self.in_parts(there.as_ref()).await?,
        };
        let head = self.patience.retry(|| self.look()).await?;
        let checked = self.verify(head.as_ref(), e_tag.as_deref()).await;
        if let Err(Error::Corrupt(_)) = checked {
            let _ = self.bucket.0.send(&self.request(Method::DELETE, Vec::new()), self.patience).await;
        }
        checked.map(|()| head.and_then(|head| head.e_tag).or(e_tag).as_deref().map_or(0, stamp::of_tag))
    }

    /// The object at the key. `None` also if the caller may write, but not look.
    async fn look(&self) -> Result<Option<Head>> {
        self.bucket.head(self.key, self.patience).await.or_else(|error| match error {
            Error::Storage { is_temporary: false, .. } => Ok(None),
            error => Err(error),
        })
    }

    /// Deletes the files that were written beside the object which is replaced, and that are not written again.
    async fn remove_stale(&self, replaced: &Head) -> Result<()> {
        let folder = &self.key[..self.key.rfind('/').map_or(0, |at| at + 1)];
        for key in
            replaced.beside.iter().filter(|name| !self.beside.contains(name)).map(|name| format!("{folder}{name}"))
        {
            let head = self.bucket.head(&key, self.patience).await?;
            if head.and_then(|head| head.writer).zip(replaced.writer).is_some_and(|(own, main)| own.is(main)) {
                let request = Request { method: Method::DELETE, key: &key, ..Request::default() };
                let deleted = self.bucket.0.send(&request, self.patience).await?;
                deleted.map_err(|failure| {
                    Error::from(failure).during(format!("cannot delete the outdated output {key}"))
                })?;
            }
        }
        Ok(())
    }

    /// `e_tag`: that which the server has given to the upload.
    async fn verify(&self, head: Option<&Head>, e_tag: Option<&str>) -> Result<()> {
        let is_other = |head: &Head| match head.writer {
            Some(writer) => !self.writer.is(writer),
            // Not every server keeps metadata.
            None => stamp::are_other_versions(head.version(), e_tag.map_or(0, stamp::of_tag)),
        };
        if head.is_some_and(is_other) {
            refuse!("another client wrote an object with this name at the same time: choose different names");
        }
        let size = Sums { bytes: head.and_then(|head| head.sums.bytes), ..Sums::default() };
        self.sums.check(&size, "the object")?;
        if !self.is_doubtful.swap(false, Relaxed) {
            return Ok(());
        }
        let mut copy = Download::new(None);
        let read = self.bucket.read(self.key, 0, &mut copy, self.patience).await;
        read.map_err(|error| {
            error.during(
                "the server reported an unexpected MD5 checksum, and the object cannot be read back to verify it",
            )
        })?;
        self.sums.check(&copy.sums(), "the object")
    }

    fn request<'a>(&'a self, method: Method, query: Vec<(&'a str, String)>) -> Request<'a> {
        Request { method, key: self.key, query, ..Request::default() }
    }

    /// The headers that describe a new object.
    fn description(&self) -> Vec<(String, String)> {
        let own = [
            (ADLER32.into(), format!("{:08x}", self.sums.adler32.unwrap_or(1))),
            (WRITER.into(), self.writer.to_string()),
            (ORIGIN.into(), self.writer.origin().unwrap_or_default()),
            (BESIDE.into(), beside::encode(self.beside)),
        ];
        own.into_iter().filter(|(_, value)| !value.is_empty()).chain(self.bucket.0.encryption()).collect()
    }

    /// A request with a part of the file.
    fn with_part<'a>(&'a self, mut request: Request<'a>, part: Range<u64>, sums: &Sums) -> Request<'a> {
        request.headers.push(("content-md5".into(), BASE64_STANDARD.encode(sums.md5.unwrap_or_default())));
        Request { file: Some((self.from, part)), ..request }
    }

    /// The tag that the server has given to a part with these sums.
    fn tag(&self, reply: &reqwest::Response, sums: &Sums) -> Option<String> {
        let head = Head::of(reply);
        self.is_doubtful.fetch_or(head.sums.md5.is_some_and(|md5| Some(md5) != sums.md5), Relaxed);
        head.e_tag
    }

    async fn in_one(&self, replaced: Option<&Head>) -> Result<Option<String>> {
        let request = Request { headers: self.description(), ..self.request(Method::PUT, Vec::new()) };
        let reply = self.publish(self.with_part(request, 0..self.bytes, &self.sums), replaced).await?;
        Ok(self.tag(&reply, &self.sums))
    }

    async fn in_parts(&self, replaced: Option<&Head>) -> Result<Option<String>> {
        let begin =
            Request { headers: self.description(), ..self.request(Method::POST, vec![("uploads", String::new())]) };
        let begun = self.patience.retry(|| async {
            Ok(read::<Reply>(self.bucket.0.send(&begin, self.patience).await??, self.patience).await??)
        });
        let id = begun.await?.upload_id;
        let mut unfinished = Unfinished(Some((self.bucket.clone(), self.key.to_owned(), id.clone())));
        let size = PART_BYTES.max(self.bytes.div_ceil(PARTS_MAX));
        let parts = stream::iter(0..self.bytes.div_ceil(size))
            .map(|at| self.part(&id, at + 1, at * size..self.bytes.min((at + 1) * size)));
        let published = async {
            let parts: Vec<String> = parts.buffered(AT_ONCE).try_collect().await?;
            let text = format!("<CompleteMultipartUpload>{}</CompleteMultipartUpload>", parts.concat());
            let request = Request { text, ..self.request(Method::POST, vec![("uploadId", id.clone())]) };
            loop {
                let reply = self.publish(request.clone(), replaced).await?;
                match read::<Reply>(reply, self.patience).await.and_then(|read| read.map_err(forgotten)) {
                    Ok(reply) => return Ok(reply.e_tag),
                    Err(error) => self.patience.wait(error).await?,
                }
            }
        };
        let published = published.await;
        if let Some(upload) = unfinished.0.take().filter(|_| published.is_err()) {
            abort(upload).await;
        }
        published
    }

    /// Sends a part. Returns how the list of all parts names it.
    async fn part(&self, id: &str, number: u64, part: Range<u64>) -> Result<String> {
        let sums = Sums::of(self.from, part.clone(), true).await?;
        let query = vec![("partNumber", number.to_string()), ("uploadId", id.to_owned())];
        let request = self.with_part(self.request(Method::PUT, query), part, &sums);
        let sent =
            self.patience.retry(|| async { self.bucket.0.send(&request, self.patience).await?.map_err(forgotten) });
        let tag = self.tag(&sent.await?, &sums).unwrap_or_default();
        Ok(format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", quick_xml::escape::escape(tag)))
    }

    /// Sends the request that makes the object appear. It is conditional even if the object may be replaced, because a
    /// request that was abandoned can still arrive after another attempt has written its output.
    async fn publish(&self, request: Request<'_>, replaced: Option<&Head>) -> Result<reqwest::Response> {
        let mut condition = unchanged(replaced);
        loop {
            let mut request = request.clone();
            request.headers.extend(condition.header());
            let error = match self.bucket.0.send(&request, self.patience).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(failure)) if condition.may_cause(failure.status.as_u16(), &failure.code) => {
                    // The object may be this job's own, from a try whose answer was lost.
                    let there = self.patience.retry(|| self.look()).await?;
                    if failure.status == 412 && condition == Condition::Absent || there.is_some() {
                        self.writer
                            .check(there.as_ref().and_then(|head| head.writer), &self.bucket.location(self.key))?;
                    }
                    condition = condition.after_refusal(unchanged(there.as_ref()));
                    if condition == Condition::None {
                        let object = self.bucket.location(self.key);
                        tracing::warn!(
                            "the server refuses conditional writes, so a late upload could replace {object}"
                        );
                    }
                    continue;
                }
                Ok(Err(failure)) if request.method == Method::PUT => failure.into(),
                Ok(Err(failure)) => forgotten(failure),
                Err(error) => error,
            };
            self.patience.wait(error).await?;
        }
    }
}

/// The condition that the key still has this object, or still none.
fn unchanged(there: Option<&Head>) -> Condition {
    there.map_or(Condition::Absent, |head| head.e_tag.clone().map_or(Condition::None, Condition::Matches))
}

/// A server may forget the parts of an upload while it is down, and AWS discards them after a conflict. The upload
/// then begins anew, as after damage.
fn forgotten(failure: Failure) -> Error {
    match ["NoSuchUpload", "InvalidPart", "ConditionalRequestConflict"].contains(&&*failure.code) {
        true => Error::Corrupt(Error::from(failure).to_string()),
        false => failure.into(),
    }
}

/// An upload whose parts are deleted if its job is stopped. They would cost money, and no list shows them.
struct Unfinished(Option<(Bucket, String, String)>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some((upload, runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(abort(upload));
        }
    }
}

async fn abort((bucket, key, id): (Bucket, String, String)) {
    let request = Request { method: Method::DELETE, key: &key, query: vec![("uploadId", id)], ..Request::default() };
    if let Err(error) = bucket.0.send(&request, &Patience::brief()).await {
        tracing::warn!(
            "cannot remove the parts of an incomplete upload to {} from the server: {error}",
            bucket.location(&key)
        );
    }
}
