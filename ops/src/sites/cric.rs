//! Reads CRIC's JSON about PanDA's queues.

use super::values::{self, nearest, type_of};
use anyhow::{Context as _, Result, bail};
use moso_proto::object::QueueState;
use moso_proto::queue_data::{IMPORT, PLACEMENT};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum size of the JSON, bytes. All queues of ATLAS take a tenth of this.
const BYTES_MAX: usize = 64 << 20;
const DOWNLOAD_TIME: Duration = Duration::from_secs(120);
const NAME_BYTES_MAX: usize = 128;
/// More disk than any job needs, MB.
const ANY_DISK_MB: u32 = 100_000_000;
/// The fields that may name a queue which is not listed under its name.
const NAMES: [&str; 4] = ["nickname", "name", "panda_resource", "siteid"];

/// A queue as the source describes it.
#[derive(Debug, Default)]
pub struct Entry {
    /// `None`: the source does not say.
    pub state: Option<QueueState>,
    pub data: Map<String, Value>,
    /// Fields that look like typing errors.
    pub doubts: Vec<String>,
}

/// The queues by name, or why they cannot be imported. CRIC's virtual queues, which are only templates, are left out.
pub type Entries = BTreeMap<String, Result<Entry, String>>;

/// Reads a file, an address, or standard input for `-`.
pub async fn load(source: &str) -> Result<Entries> {
    let bytes = match source.split_once("://") {
        Some((scheme, _)) if ["http", "https"].contains(&&*scheme.to_lowercase()) => download(source).await?,
        None if source == "-" => bounded(std::io::stdin())?,
        Some(("file", path)) => bounded(std::fs::File::open(path)?)?,
        _ => bounded(std::fs::File::open(source)?)?,
    };
    if bytes.len() > BYTES_MAX {
        bail!("the input is larger than the limit of {BYTES_MAX} bytes");
    }
    read(&moso_fs::text::decode(&bytes)?)
}

fn bounded(reader: impl std::io::Read) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut reader.take(BYTES_MAX as u64 + 1), &mut bytes)?;
    Ok(bytes)
}

async fn download(address: &str) -> Result<Vec<u8>> {
    let client = reqwest::Client::builder().user_agent("moso").timeout(DOWNLOAD_TIME).build()?;
    let request = client.get(address).header(reqwest::header::ACCEPT, "application/json");
    let (mut reply, mut bytes) = (request.send().await?.error_for_status()?, Vec::new());
    while let Some(chunk) = reply.chunk().await?.filter(|_| bytes.len() <= BYTES_MAX) {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Reads queues by name, as CRIC lists them, a list of queues, or a single one, as pilots get it.
fn read(text: &str) -> Result<Entries> {
    if text.trim_start().starts_with('<') {
        bail!("the input is a web page, not JSON: CRIC URLs need `?json`, and some require a login");
    }
    let name_of = |entry: &Value| NAMES.iter().find_map(|field| entry.get(field)?.as_str()).map(str::to_owned);
    let all: Value = serde_json::from_str(text).context("the input is not JSON")?;
    let named: Vec<(String, Value)> = match (name_of(&all), all) {
        (Some(name), one) => vec![(name, one)],
        (None, Value::Object(all)) if all.values().any(Value::is_object) => all.into_iter().collect(),
        (None, Value::Array(all)) if !all.is_empty() => {
            let named = |(entry, at): (Value, u32)| match name_of(&entry) {
                Some(name) => Ok((name, entry)),
                None => bail!("entry {at} of the list has none of the fields {}", NAMES.join(", ")),
            };
            all.into_iter().zip(1..).map(named).collect::<Result<_>>()?
        }
        (None, other) => bail!(
            "the input contains no queues: expected queue definitions, found \
         {:.200}",
            other.to_string()
        ),
    };
    let mut entries = Entries::new();
    for (name, value) in named.into_iter().filter(|(_, value)| !is_virtual(value)) {
        let name = name.trim().to_owned();
        let entry =
            if entries.contains_key(&name) { Err("the queue is listed twice".to_owned()) } else { entry(&name, value) };
        entries.insert(name, entry);
    }
    Ok(entries)
}

fn is_virtual(entry: &Value) -> bool {
    entry
        .get("is_virtual")
        .is_some_and(|flag| flag == true || flag.as_str().is_some_and(|f| f.eq_ignore_ascii_case("true")))
}

fn entry(name: &str, value: Value) -> Result<Entry, String> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"._:-".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(good) {
        return Err(format!(
            "a queue name must consist of 1 to {NAME_BYTES_MAX} letters, digits, '.', '_', ':' or '-'"
        ));
    }
    let Value::Object(mut fields) = value else { return Err("the entry is not a JSON object".into()) };
    // CRIC's other lists, such as that of storages, have the same form.
    if !fields.keys().any(|field| field == "status" || type_of(&field.to_lowercase()).is_some()) {
        return Err("the entry contains no queue fields".into());
    }
    // Pilots are told the state that the queue has here, so these two are not part of its data.
    let mut word = |field: &str| {
        let key = fields.keys().find(|key| key.eq_ignore_ascii_case(field))?.clone();
        Some(fields.remove(&key)?.as_str()?.trim().to_lowercase()).filter(|word| !word.is_empty())
    };
    let state = match (word("state"), word("status")) {
        (Some(state), _) if !["active", "online"].contains(&&*state) => Some(QueueState::Offline),
        (_, None) => None,
        (_, Some(status)) => Some(serde_json::from_value(status.into()).map_err(|error| format!("status: {error}"))?),
    };
    let mut entry = Entry { state, ..Entry::default() };
    for (field, value) in fields.into_iter().filter(|(field, value)| field != IMPORT && !value.is_null()) {
        let field = values::spelled(&field);
        let value = match type_of(&field).map(|kind| values::convert(kind, value.clone())) {
            // Pilots would take 0 for no space at all, but CRIC means that there is no limit.
            Some(Ok(Some(value))) if field == "maxwdir" && value == 0 => Some(ANY_DISK_MB.into()),
            Some(Ok(value)) => value,
            Some(Err(why)) if PLACEMENT.contains(&&*field) => {
                return Err(format!("{field} is {:.80}: {why}", value.to_string()));
            }
            _ => Some(value),
        };
        entry.data.extend(value.map(|value| (field, value)));
    }
    for field in entry.data.keys().filter(|field| type_of(field).is_none()) {
        let near = nearest(field, PLACEMENT.into_iter()).filter(|near| !entry.data.contains_key(*near));
        entry.doubts.extend(near.map(|near| format!("{field:?} has no effect: did you mean {near}?")));
    }
    let resource = entry.data.get("panda_resource").and_then(Value::as_str).filter(|other| *other != name);
    entry
        .doubts
        .extend(resource.map(|other| format!("Harvester calls this queue {other:?}: use that name in moso too")));
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_number_that_is_ambiguous_or_not_whole_is_never_cut() {
        for fields in [json!({"maxrss": "16.000"}), json!({"corecount": 1.5}), json!({"maxtime": "172.800"})] {
            assert!(entry("Q", fields.clone()).unwrap_err().contains("whole number"), "{fields}");
        }
    }

    #[test]
    fn values_get_the_types_of_their_fields() {
        let queue = json!({"nickname": "Q", "corecount": "8", "maxRSS": 16000.0, "maxtime": "", "maxwdir": 0,
            "pledgedcpu": null, "nodes": "many", "is_cvmfs": "True", "catchall": "", "status": "TEST", "state": "ACTIVE",
            "astorages": {"pr": "A, B", "pw": null}, "hc_suite": ["AFT"], "maxtim": 5});
        let data = json!({"nickname": "Q", "corecount": 8, "maxrss": 16000, "maxwdir": ANY_DISK_MB, "nodes": "many", "is_cvmfs": true,
            "catchall": "", "astorages": {"pr": ["A", "B"]}, "hc_suite": ["AFT"], "maxtim": 5});
        for form in [json!({"Q": queue, "Q_VIRTUAL": {"is_virtual": true}}), json!([queue]), queue.clone()] {
            let mut entries = read(&form.to_string()).unwrap();
            let entry = entries.remove("Q").unwrap().unwrap();
            assert_eq!((entry.state, Value::from(entry.data)), (Some(QueueState::Test), data.clone()));
            assert_eq!(entry.doubts, ["\"maxtim\" has no effect: did you mean maxtime?"]);
            assert!(entries.is_empty());
        }
    }

    #[test]
    fn what_is_no_list_of_queues_is_refused() {
        for (text, part) in
            [("", "not JSON"), ("{}", "no queues"), ("{\"error\": \"login\"}", "login"), ("<html>", "web page")]
        {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
