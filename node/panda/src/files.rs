//! Uploads and downloads: sandboxes of users' tasks, and Harvester's logs.

use super::limits::{LOG_BYTES_MAX, SANDBOX_BYTES_MAX, SOURCES_BYTES_MAX, UPLOAD_BYTES_PER_S, UPLOAD_GRACE};
use super::reply::{Done, Refusal, Reply, text};
use super::sandbox::{Hash, hex, on_disk, unhex};
use super::tasks::ClientTask;
use super::{Call, NOBODY, PandaService, claim};
use axum::body::{Body, BodyDataStream};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use moso_proto::Code;
use moso_proto::object::kind;
use moso_queue::Fault;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

/// Maximum length of a file's name, bytes.
const NAME_BYTES_MAX: usize = 100;
/// Bytes read from disk at a time for a download.
const READ_BYTES: usize = 256 << 10;
/// Prefix of objects that find a user's file by size and checksum, or keep the name of a task. No file may have such a
/// name.
pub const SUM: &str = "sum-";

/// Whether a file may have this name: no folders, no hidden files.
fn good_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || "._-+=@".contains(c);
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && !name.starts_with(SUM)
        && name.chars().all(good)
}

fn bytes_max(name: &str, is_log: bool) -> u64 {
    match is_log {
        true => LOG_BYTES_MAX,
        false if name.starts_with("sources.") => SOURCES_BYTES_MAX,
        false => SANDBOX_BYTES_MAX,
    }
}

/// Name of the object that finds a user's file by size and checksum.
fn sum_name(user: &str, size: u64, checksum: u64) -> String {
    let hash: Hash = Sha256::digest(format!("{user}\n{size}\n{checksum}")).into();
    format!("{SUM}{}", &hex(&hash)[..32])
}

pub struct Uploaded {
    name: String,
    pub hash: Hash,
    pub size: u64,
    checksum: u64,
}

/// The deadline for the next data of an upload of which this many bytes have arrived.
fn deadline(began: Instant, bytes: u64) -> Instant {
    began + UPLOAD_GRACE + Duration::from_secs(bytes / UPLOAD_BYTES_PER_S)
}

fn broken(error: impl Display) -> Refusal {
    Refusal::new(format!("ERROR : the upload broke off: {error}"))
}

fn too_slow(_: tokio::time::error::Elapsed) -> Refusal {
    Refusal::new("ERROR : the upload is too slow")
}

/// Stores the field `file` of a multipart body.
async fn receive(
    service: &PandaService,
    headers: &HeaderMap,
    body: BodyDataStream,
    is_log: bool,
) -> Result<Uploaded, Refusal> {
    let missing = || Refusal::new("Argument error: missing a required argument: 'file'");
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let boundary = multer::parse_boundary(kind).map_err(|_| missing())?;
    let began = Instant::now();
    let mut fields = multer::Multipart::new(body, boundary);
    loop {
        let next = timeout_at(deadline(began, 0), fields.next_field()).await.map_err(too_slow)?;
        let field = next.map_err(broken)?.ok_or_else(missing)?;
        if field.name() == Some("file") {
            let name = field.file_name().unwrap_or_default().rsplit('/').next().unwrap_or_default().to_owned();
            return receive_file(service, &name, field, began, is_log).await;
        }
    }
}

pub async fn receive_file<E: Display>(
    service: &PandaService,
    name: &str,
    mut content: impl Stream<Item = Result<Bytes, E>> + Unpin,
    began: Instant,
    is_log: bool,
) -> Result<Uploaded, Refusal> {
    if !good_name(name) {
        return Err(Refusal::new(format!(
            "ERROR : the name of a file must have 1 to {NAME_BYTES_MAX} letters, digits, '.', '_', '-', '+', '=' and '@'"
        )));
    }
    let max = bytes_max(name, is_log);
    let mut incoming = service.sandboxes.begin()?;
    loop {
        let next = timeout_at(deadline(began, incoming.bytes), content.next()).await.map_err(too_slow)?;
        let Some(bytes) = next.transpose().map_err(broken)? else { break };
        if incoming.bytes + bytes.len() as u64 > max {
            let hint = if max == SANDBOX_BYTES_MAX {
                ". Please submit the job without --noBuild/--libDS since those options impose a tighter size limit"
            } else {
                ""
            };
            return Err(Refusal::new(format!("ERROR : Upload failure. Exceeded size limit {max}{hint}")));
        }
        let write = move || incoming.write(&bytes).map(|()| incoming).map_err(not_written);
        incoming = on_disk(write).await?;
    }
    // A gzip file ends with the checksum and the size of its content.
    let checksum = match incoming.tail.first_chunk::<4>() {
        Some(sum) if incoming.tail.len() == 8 => u64::from(u32::from_le_bytes(*sum)),
        _ => 0,
    };
    let size = incoming.bytes;
    let store = service.sandboxes.clone();
    let hash = on_disk(move || store.finish(incoming)).await?;
    Ok(Uploaded { name: name.to_owned(), hash, size, checksum })
}

fn not_written(error: io::Error) -> Fault {
    Fault::new(Code::Unavailable, format!("this node cannot write the file to its disk: {error}"))
}

/// `file_server/upload_cache_file`.
pub async fn upload(service: &PandaService, call: &Call, body: Body) -> Reply {
    let user = call.user().unwrap_or_else(|_| NOBODY.to_owned());
    let _permit = admit(service, &call.headers)?;
    let received = receive(service, &call.headers, body.into_data_stream(), false).await?;
    let Uploaded { name, hash, size, checksum } = received;
    if let Some(kept) = service.object(kind::PANDA_FILE, &name).await?
        && kept.map["sha256"] != hex(&hash).as_str()
        && kept.map["user"] != user.as_str()
    {
        return Err(Refusal::new(format!("ERROR : another user has a different file {name}")));
    }
    let expires_ms = keep(service, &name, &user, &hash, (size, checksum)).await?;
    let sum = Map::from_iter([("name".into(), name.into()), ("expires_ms".into(), expires_ms.into())]);
    service.put(kind::PANDA_FILE, &sum_name(&user, size, checksum), &sum, None, &user).await?;
    Ok(Done::default())
}

/// `file_server/upload_jedi_log`: returns the log's address.
pub async fn upload_log(service: &PandaService, call: &Call, body: Body) -> Reply {
    let user = call.user().unwrap_or_else(|_| NOBODY.to_owned());
    let _permit = admit(service, &call.headers)?;
    let received = receive(service, &call.headers, body.into_data_stream(), true).await?;
    let Uploaded { name, hash, size, checksum } = received;
    let name = format!("jedilog/{name}");
    keep(service, &name, &user, &hash, (size, checksum)).await?;
    let url = format!("{}/cache/{name}", call.base);
    // Harvester reads the address from the message, but PanDA's present server returns it in the data.
    Ok(Done { message: url.clone(), data: url.into() })
}

/// Refuses an upload that is too large, or exceeds the maximum number of concurrent uploads.
pub fn admit<'a>(service: &'a PandaService, headers: &HeaderMap) -> Result<SemaphorePermit<'a>, Refusal> {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if length.is_some_and(|length| length > SOURCES_BYTES_MAX + (1 << 20)) {
        return Err(Refusal::new(format!("ERROR : Upload failure. Exceeded size limit {SOURCES_BYTES_MAX}")));
    }
    let busy = |_| Refusal { is_retryable: true, ..Refusal::new("too many uploads at this node: try again later") };
    service.uploads.try_acquire().map_err(busy)
}

/// Copies a file to the other nodes.
pub async fn copy(service: &PandaService, hash: &Hash) -> Result<(), Fault> {
    service.sandboxes.touch(hash);
    service.sandboxes.replicate(&*service.node, hash).await
}

/// Copies a file to the other nodes and gives it its name. Returns when it expires, Unix ms.
pub async fn keep(
    service: &PandaService,
    name: &str,
    user: &str,
    hash: &Hash,
    (size, checksum): (u64, u64),
) -> Result<u64, Refusal> {
    copy(service, hash).await?;
    let expires_ms = service.now_ms() + service.times.upload_life_ms();
    let object = json!({
        "sha256": hex(hash), "size": size, "checksum": checksum, "user": user, "expires_ms": expires_ms,
    });
    service.put(kind::PANDA_FILE, name, object.as_object().expect("it is one"), None, user).await?;
    Ok(expires_ms)
}

/// `file_server/validate_cache_file`: whether the user has already uploaded a file of this size and checksum.
pub async fn validate(service: &PandaService, call: &Call) -> Reply {
    let size = call.args.id("file_size")?;
    let checksum = call.args.int("checksum")? as u32;
    let user = call.user()?;
    let found = service.object(kind::PANDA_FILE, &sum_name(&user, size, checksum.into())).await?;
    let name = found.and_then(|kept| kept.map.get("name")?.as_str().map(str::to_owned));
    let (Some(name), Some(host)) = (name, host_without_port(&call.base)) else { return Ok(Done::says("NOTFOUND")) };
    match service.object(kind::PANDA_FILE, &name).await? {
        Some(kept) if !is_expired(&kept.map, service.now_ms()) => Ok(Done::says(format!("FOUND:{host}:{name}"))),
        _ => Ok(Done::says("NOTFOUND")),
    }
}

/// The host to which clients add the port themselves. `None` for an IPv6 address, whose colons they would misread.
fn host_without_port(base: &str) -> Option<&str> {
    let host = base.rsplit('/').next()?;
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    (!host.contains(':')).then_some(host)
}

/// `file_server/touch_cache_file`: keeps a file longer.
pub async fn touch(service: &PandaService, call: &Call) -> Reply {
    let name = call.args.text("file_name")?;
    if service.object(kind::PANDA_FILE, name).await?.is_none() {
        return Err(Refusal::new(format!("there is no file {name}")));
    }
    service.keep_longer(name, &call.caller.user).await?;
    Ok(Done::default())
}

/// `file_server/delete_cache_file`: only for the user who uploaded the file.
pub async fn delete(service: &PandaService, call: &Call) -> Reply {
    let name = call.args.text("file_name")?;
    let Some(kept) = service.object(kind::PANDA_FILE, name).await? else {
        return Err(Refusal::new(format!("there is no file {name}")));
    };
    if kept.map.get("user").and_then(Value::as_str) != Some(&*call.user()?) {
        return Err(Refusal::new(format!("the file {name} belongs to another user")));
    }
    service.forget(kind::PANDA_FILE, name).await?;
    Ok(Done::default())
}

pub fn is_expired(map: &Map<String, Value>, now_ms: u64) -> bool {
    map.get("expires_ms").and_then(Value::as_u64).is_none_or(|expires| expires <= now_ms)
}

pub fn hash_of(map: &Map<String, Value>) -> Option<Hash> {
    map.get("sha256").and_then(Value::as_str).and_then(unhex)
}

/// `GET /cache/…`: sends an uploaded file.
pub async fn download(service: &PandaService, name: &str) -> Response {
    let found = match service.object(kind::PANDA_FILE, name).await {
        Ok(found) => found,
        Err(fault) => return text(StatusCode::SERVICE_UNAVAILABLE, format!("ERROR : {}", fault.message)),
    };
    let hash = found.filter(|kept| !is_expired(&kept.map, service.now_ms())).and_then(|kept| hash_of(&kept.map));
    let Some(hash) = hash else { return text(StatusCode::NOT_FOUND, "ERROR : there is no such file") };
    let path = match service.sandboxes.fetch(&*service.node, &hash).await {
        Ok(path) => path,
        Err(fault) => return text(StatusCode::SERVICE_UNAVAILABLE, format!("ERROR : {}", fault.message)),
    };
    let opened = tokio::task::spawn_blocking(move || {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        Ok::<_, io::Error>((file.take(size), size))
    });
    let Ok(Ok((file, size))) = opened.await else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "ERROR : the file cannot be read");
    };
    let head =
        [(header::CONTENT_TYPE, "application/octet-stream".to_owned()), (header::CONTENT_LENGTH, size.to_string())];
    (head, Body::from_stream(content(file))).into_response()
}

/// Reads a file piece by piece.
pub fn content(file: io::Take<File>) -> impl Stream<Item = io::Result<Bytes>> + Send {
    futures::stream::try_unfold(file, |mut file| async move {
        let read = tokio::task::spawn_blocking(move || {
            let mut bytes = vec![0; READ_BYTES];
            let read = file.read(&mut bytes)?;
            bytes.truncate(read);
            Ok::<_, io::Error>((Bytes::from(bytes), file))
        });
        let (bytes, file) = read.await.map_err(io::Error::other)??;
        Ok((!bytes.is_empty()).then_some((bytes, file)))
    })
}

impl PandaService {
    async fn keep_longer(&self, name: &str, who: &str) -> Result<(), Fault> {
        let expires = self.now_ms() + self.times.upload_life_ms();
        let set = |map: &mut Map<String, Value>| drop(map.insert("expires_ms".into(), expires.into()));
        self.change(kind::PANDA_FILE, name, who, set).await
    }

    /// Deletes expired files, keeps those that tasks need, and fetches those that this node should have as a voter.
    pub async fn sweep_files(&self) -> Result<(), Fault> {
        let now_ms = self.now_ms();
        let leads = self.node.leads_objects();
        let is_voter = self.node.voters().contains(&self.node.number());
        let tasks = ClientTask::all(self).await?;
        let mut named: BTreeSet<Hash> = tasks.iter().filter_map(|task| unhex(task.file.as_ref()?)).collect();
        let sandboxes: BTreeSet<&String> =
            tasks.iter().flat_map(|task| task.sandbox.iter().chain(&task.library)).collect();
        let soon_ms = now_ms + self.times.upload_life_ms() / 2;
        for (name, kept) in self.objects(kind::PANDA_FILE).await? {
            let is_needed =
                sandboxes.contains(&name) || is_expired(&kept.map, soon_ms) && self.is_awaited(&kept.map).await?;
            if is_needed && leads && is_expired(&kept.map, soon_ms) {
                self.keep_longer(&name, "moso").await?;
            }
            match hash_of(&kept.map) {
                Some(hash) if is_needed => drop(named.insert(hash)),
                _ if is_expired(&kept.map, now_ms) && leads => match claim::owner(&kept.map) {
                    Some((user, task)) => self.sweep_claim(user, task).await?,
                    None => self.forget(kind::PANDA_FILE, &name).await?,
                },
                _ if is_expired(&kept.map, now_ms) => {}
                Some(hash) => drop(named.insert(hash)),
                None => {}
            }
        }
        if is_voter {
            for hash in &named {
                if let Err(fault) = self.sandboxes.fetch(&*self.node, hash).await {
                    tracing::warn!(file = %hex(hash), fault = %fault.message, "cannot fetch an uploaded file");
                }
            }
        }
        let (store, life) = (self.sandboxes.clone(), self.times.upload_life);
        let failed = |error| Fault::new(Code::Internal, format!("cannot delete old uploads: {error}"));
        on_disk(move || store.sweep(&named, life).map_err(failed)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_sizes_are_bounded() {
        assert!(good_name("jobO.80c7f028-db3f.tar.gz") && good_name("sources.x.tar.gz"));
        for bad in ["", ".x", "sum-1", "a/b", "a b", "a\n", "é", &"x".repeat(101)] {
            assert!(!good_name(bad), "{bad}");
        }
        assert_eq!(
            [("sources.a", false), ("jobO.a", false), ("jobO.a", true)].map(|(n, l)| bytes_max(n, l) >> 20),
            [768, 10, 100]
        );
        assert_ne!(sum_name("a", 1, 2), sum_name("a", 12, 0));
        assert!(sum_name("a", 1, 2).len() < 100);
    }

    #[test]
    fn clients_are_told_a_host_without_port() {
        for (base, host) in [
            ("http://node:25443", Some("node")),
            ("https://panda.example", Some("panda.example")),
            ("https://127.0.0.1:1", Some("127.0.0.1")),
            ("http://[::1]:25443", None),
        ] {
            assert_eq!(host_without_port(base), host, "{base}");
        }
    }

    #[test]
    fn an_upload_may_fall_behind_a_little() {
        let began = Instant::now();
        assert_eq!(deadline(began, UPLOAD_BYTES_PER_S - 1) - began, UPLOAD_GRACE);
        assert_eq!(deadline(began, UPLOAD_BYTES_PER_S * 60) - began, UPLOAD_GRACE + Duration::from_secs(60));
    }
}
