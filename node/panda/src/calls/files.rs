//! Uploads and downloads: sandboxes of users' tasks, and Harvester's logs.

use crate::http::reply::{Done, Refusal, Reply, text};
use crate::job::steps::SUM;
use crate::limits::{LOG_BYTES_MAX, SANDBOX_BYTES_MAX, SOURCES_BYTES_MAX};
use crate::service::{Call, NOBODY, PandaService};
use axum::body::{Body, BodyDataStream};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use moso_queue::Fault;
use moso_uploads::{Content, Hash, Incoming, Naming, Rejected, deadline, hex, names};
use sha2::{Digest as _, Sha256};
use std::fmt::Display;
use std::io;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

/// Maximum length of a file's name, bytes.
const NAME_BYTES_MAX: usize = 100;
const UUID_DIGITS: usize = 32;
/// Begins the names of Harvester's logs.
const LOGS: &str = "jedilog/";

/// Whether a file may have this name: no folders, no hidden files.
fn good_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || "._-+=@".contains(c);
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && !name.starts_with(SUM)
        && name.chars().all(good)
}

/// Whether a name contains a UUID, or as many hexadecimal digits.
fn is_hard_to_guess(name: &str) -> bool {
    name.replace('-', "").split(|c: char| !c.is_ascii_hexdigit()).any(|digits| digits.len() >= UUID_DIGITS)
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
    pub file: Incoming,
    checksum: u64,
}

fn broken(error: impl Display) -> Refusal {
    Refusal::new(format!("ERROR : the upload was interrupted: {error}"))
}

fn too_slow() -> Refusal {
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
        let next = timeout_at(deadline(began, 0), fields.next_field()).await.map_err(|_| too_slow())?;
        let field = next.map_err(broken)?.ok_or_else(missing)?;
        if field.name() == Some("file") {
            let name = field.file_name().unwrap_or_default().rsplit('/').next().unwrap_or_default().to_owned();
            if names::is_own(&name) {
                return Err(Refusal::new(format!(
                    "ERROR : file names like {name} are reserved by moso: choose another name"
                )));
            }
            if !is_log && service.node.asks_callers() && !is_hard_to_guess(&name) {
                return Err(Refusal::new(format!(
                    "ERROR : anybody who guesses the name {name} could download the file: put a random UUID into the \
                     name, as prun does"
                )));
            }
            return receive_file(service, &name, field, began, is_log).await;
        }
    }
}

pub async fn receive_file<E: Display>(
    service: &PandaService,
    name: &str,
    content: impl Stream<Item = Result<Bytes, E>> + Unpin,
    began: Instant,
    is_log: bool,
) -> Result<Uploaded, Refusal> {
    if !good_name(name) {
        return Err(Refusal::new(format!(
            "ERROR : a file name must consist of 1 to {NAME_BYTES_MAX} letters, digits, '.', '_', '-', '+', '=' \
             and '@'"
        )));
    }
    let max = bytes_max(name, is_log);
    let incoming = service.uploads.receive(content, max, began).await.map_err(|rejected| match rejected {
        Rejected::TooLarge if max == SANDBOX_BYTES_MAX => Refusal::new(format!(
            "ERROR : Upload failure. Exceeded size limit {max}. Please submit the job without --noBuild/--libDS since \
             those options impose a tighter size limit"
        )),
        Rejected::TooLarge => Refusal::new(format!("ERROR : Upload failure. Exceeded size limit {max}")),
        Rejected::TooSlow => too_slow(),
        Rejected::Broken(error) => broken(error),
        Rejected::Fault(fault) => fault.into(),
    })?;
    // A gzip file ends with the checksum and the size of its content.
    let checksum = match incoming.tail.first_chunk::<4>() {
        Some(sum) if incoming.tail.len() == 8 => u64::from(u32::from_le_bytes(*sum)),
        _ => 0,
    };
    Ok(Uploaded { name: name.to_owned(), file: incoming, checksum })
}

/// `file_server/upload_cache_file`.
pub async fn upload(service: &PandaService, call: &Call, body: Body) -> Reply {
    let user = call.user().unwrap_or_else(|_| NOBODY.to_owned());
    let _permit = admit(service, &call.headers).await?;
    let received = receive(service, &call.headers, body.into_data_stream(), false).await?;
    let Uploaded { name, file, checksum } = received;
    let (hash, sum) = (hex(&file.hash()), sum_name(&user, file.bytes, checksum));
    // Its shard refuses a name that is taken too, but only after all the content has been stored.
    if service.uploads.stored(&name).await?.is_some_and(|old| old.note != hash && old.user != user) {
        return Err(Refusal::new(format!("ERROR : another user has already uploaded a different file named {name}")));
    }
    service.uploads.store(Naming::new(&name, &user, &hash), Content::File(file)).await?;
    service.uploads.store(Naming::new(&sum, &user, &name), Content::None).await?;
    Ok(Done::default())
}

/// `file_server/upload_jedi_log`: returns the log's address.
pub async fn upload_log(service: &PandaService, call: &Call, body: Body) -> Reply {
    let user = call.user().unwrap_or_else(|_| NOBODY.to_owned());
    let _permit = admit(service, &call.headers).await?;
    let received = receive(service, &call.headers, body.into_data_stream(), true).await?;
    // A pilot's log names its job's uploads. Harvester numbers its logs, and uploads each of them repeatedly.
    let alias = format!("{SUM}log-{}", &hex(&Hash::from(Sha256::digest(&received.name)))[..UUID_DIGITS]);
    let name = match service.uploads.stored(&alias).await? {
        Some(known) => known.note,
        None => format!("{LOGS}{}/{}", &hex(&rand::random::<Hash>())[..UUID_DIGITS], received.name),
    };
    service
        .uploads
        .store(Naming { replaces_foreign: true, ..Naming::new(&alias, &user, &name) }, Content::None)
        .await?;
    service
        .uploads
        .store(Naming { replaces_foreign: true, ..Naming::new(&name, &user, "") }, Content::File(received.file))
        .await?;
    let url = format!("{}/cache/{name}", call.base);
    // Harvester reads the address from the message, but PanDA's present server returns it in the data.
    Ok(Done { message: url.clone(), data: url.into() })
}

/// Refuses an upload that is too large. Others wait for their turn, because `prun` does not retry.
pub async fn admit<'a>(service: &'a PandaService, headers: &HeaderMap) -> Result<SemaphorePermit<'a>, Refusal> {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    if length.is_some_and(|length| length > SOURCES_BYTES_MAX + (1 << 20)) {
        return Err(Refusal::new(format!("ERROR : Upload failure. Exceeded size limit {SOURCES_BYTES_MAX}")));
    }
    let busy =
        || Refusal { is_retryable: true, ..Refusal::new("too many uploads in progress on this node: try again later") };
    service.uploads.admit_in_turn().await.ok_or_else(busy)
}

/// `file_server/validate_cache_file`: whether the user has already uploaded a file of this size and checksum.
pub async fn validate(service: &PandaService, call: &Call) -> Reply {
    let size = call.args.id("file_size")?;
    let checksum = call.args.int("checksum")? as u32;
    let user = call.user()?;
    let name = service.uploads.stored(&sum_name(&user, size, checksum.into())).await?.map(|sum| sum.note);
    let (Some(name), Some(host)) = (name, host_without_port(&call.base)) else { return Ok(Done::says("NOTFOUND")) };
    match service.uploads.renew(&name, None).await?.filter(|file| file.bytes == size) {
        Some(_) => Ok(Done::says(format!("FOUND:{host}:{name}"))),
        None => Ok(Done::says("NOTFOUND")),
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
    if service.uploads.renew(name, None).await?.is_none() {
        return Err(Refusal::new(format!("there is no file {name}")));
    }
    Ok(Done::default())
}

/// `file_server/delete_cache_file`: only for the user who uploaded the file.
pub async fn delete(service: &PandaService, call: &Call) -> Reply {
    let name = call.args.text("file_name")?;
    let Some(file) = service.uploads.stored(name).await? else {
        return Err(Refusal::new(format!("there is no file {name}")));
    };
    if file.user != call.user()? {
        return Err(Refusal::new(format!("the file {name} belongs to another user")));
    }
    service.uploads.remove(file).await?;
    Ok(Done::default())
}

/// `GET /cache/…`: sends an uploaded file.
pub async fn download(service: &PandaService, name: &str) -> Response {
    let opened = async {
        // Whoever knows a name may fetch the file, so those that moso names itself must not be given out.
        let is_public = name.starts_with(LOGS) || good_name(name) && !names::is_own(name);
        let Some(file) = service.uploads.stored(name).await?.filter(|_| is_public) else { return Ok(None) };
        Ok::<_, Fault>(Some((file.bytes, service.uploads.open(file, 0, u64::MAX))))
    };
    match opened.await {
        Ok(Some((size, content))) => {
            let head = [
                (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
                (header::CONTENT_LENGTH, size.to_string()),
            ];
            (head, Body::from_stream(content.map_err(|fault| io::Error::other(fault.message)))).into_response()
        }
        Ok(None) => text(StatusCode::NOT_FOUND, "ERROR : there is no such file"),
        Err(fault) => text(StatusCode::SERVICE_UNAVAILABLE, format!("ERROR : {}", fault.message)),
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
    fn a_name_needs_a_uuid() {
        let names = ["jobO.80c7f028-db3f-4a5e-9c1b-0123456789ab.tar.gz", "jobO.80c7f028-db3f.tar.gz", "code.tar.gz"];
        assert_eq!(names.map(is_hard_to_guess), [true, false, false]);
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
}
