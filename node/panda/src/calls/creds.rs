//! Users' secrets. Proxies, tokens and key pairs are not stored; requests for them get PanDA's reply for a missing one.

use crate::http::reply::{Done, Pairs, Refusal, Reply, status};
use crate::limits::SECRETS_BYTES_MAX;
use crate::service::{Call, NOBODY, PandaService};
use moso_proto::JobId;
use moso_proto::object::kind;
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use serde_json::{Map, Value};

/// Maximum length of a name that a reply repeats, bytes.
const NAMED_BYTES_MAX: usize = 200;
/// Maximum number of secrets of one user.
const SECRETS_MAX: usize = 100;

/// Clients store a file under a key with a prefix, but list and delete it by its name alone.
fn remove(secrets: &mut Map<String, Value>, name: &str) {
    if secrets.remove(name).is_none() {
        secrets.remove(&format!("___file___:{name}"));
    }
}

fn done() -> Done {
    Done { message: "OK".into(), data: "OK".into() }
}

/// `creds/set_user_secrets`: sets a secret, removes it if there is no value, or removes all if there is no key.
pub async fn set_user_secrets(service: &PandaService, call: &Call) -> Reply {
    let user = call.user()?;
    let key = call.args.opt_text("key")?;
    let value = call.args.opt_text("value")?;
    let Some(key) = key else {
        service.forget(kind::PANDA_SECRETS, &user).await?;
        return Ok(done());
    };
    let set = |map: &mut Map<String, Value>| {
        match value {
            Some(value) => drop(map.insert(key.to_owned(), value.into())),
            None => remove(map, key),
        }
        let bytes: usize = map.iter().map(|(key, value)| key.len() + value.to_string().len() + 4).sum();
        map.len() <= SECRETS_MAX && bytes <= SECRETS_BYTES_MAX
    };
    // Tried on a copy first, so that nothing too large is stored.
    let mut kept = service.object(kind::PANDA_SECRETS, &user).await?.unwrap_or_default().map;
    if !set(&mut kept) {
        return Err(Refusal::new(format!(
            "cannot store the secret: each user is limited to {SECRETS_MAX} secrets and {SECRETS_BYTES_MAX} bytes \
             in total"
        )));
    }
    service.change(kind::PANDA_SECRETS, &user, &user, set).await?;
    Ok(done())
}

/// `creds/get_user_secrets`: the secrets as JSON in a text, or only those in `keys`, a list with commas.
pub async fn get_user_secrets(service: &PandaService, call: &Call) -> Reply {
    let user = call.user()?;
    let keys = call.args.loose_text("keys");
    let mut kept = service.object(kind::PANDA_SECRETS, &user).await?.unwrap_or_default().map;
    if !keys.is_empty() {
        let wanted: Vec<&str> = keys.split(',').map(str::trim).collect();
        kept.retain(|key, _| wanted.contains(&key.as_str()));
    }
    Ok(Done::with(Value::Object(kept).to_string()))
}

impl PandaService {
    /// The secrets of a job's owner, as JSON. The owner is read from the job's shard, which is authoritative.
    pub async fn owners_secrets(&self, job: JobId) -> Result<String, Fault> {
        let owner = self.node.job(job, false).await?.owner;
        let kept = self.object(kind::PANDA_SECRETS, &owner).await?.unwrap_or_default();
        Ok(Value::Object(kept.map).to_string())
    }
}

/// How PanDA's programs are told that nothing is stored for them.
///
/// moso keeps no proxies, tokens or key pairs. The words are PanDA's own, since programs look for them.
fn missing_proxy(call: &Call) -> Result<String, Refusal> {
    let owner = call.args.opt_text("dn")?.filter(|dn| !dn.is_empty()).unwrap_or(caller(call));
    Ok(format!("'proxy' not found for {}", cut(owner, NAMED_BYTES_MAX)))
}

fn missing_access_token(call: &Call) -> Result<String, Refusal> {
    Ok(format!("'token' not found for {}", named(call, "client_name")?))
}

fn missing_key_pair(call: &Call) -> Result<String, Refusal> {
    let (public, _) = (named(call, "public_key_name")?, named(call, "private_key_name")?);
    let host = call.base.rsplit('/').next().unwrap_or_default();
    Ok(format!("Failed for '{}' since {public} is missing on {host}", caller(call)))
}

fn missing_token_key(call: &Call) -> Result<String, Refusal> {
    // PanDA does not close the quote either.
    Ok(format!("Token key is missing for '{}", named(call, "client_name")?))
}

fn caller(call: &Call) -> &str {
    if call.caller.user.is_empty() { NOBODY } else { &call.caller.user }
}

/// A text argument, truncated to a length that a reply may repeat.
fn named<'a>(call: &'a Call, name: &str) -> Result<&'a str, Refusal> {
    call.args.text(name).map(|text| cut(text, NAMED_BYTES_MAX))
}

/// `creds/get_proxy`.
pub async fn get_proxy(_: &PandaService, call: &Call) -> Reply {
    Err(Refusal::new(missing_proxy(call)?))
}

/// `creds/get_access_token`.
pub async fn get_access_token(_: &PandaService, call: &Call) -> Reply {
    Err(Refusal::new(missing_access_token(call)?))
}

/// `creds/get_key_pair`.
pub async fn get_key_pair(_: &PandaService, call: &Call) -> Reply {
    Err(Refusal::new(missing_key_pair(call)?))
}

/// `creds/get_token_key`.
pub async fn get_token_key(_: &PandaService, call: &Call) -> Reply {
    Err(Refusal::new(missing_token_key(call)?))
}

/// The old calls for proxies, tokens and keys.
pub fn get_old(call: &Call, name: &str) -> Pairs {
    let (message, code) = match name {
        "getKeyPair" => (missing_key_pair(call), status::NO_KEY),
        "getTokenKey" => (missing_token_key(call), status::NO_KEY),
        "get_access_token" => (missing_access_token(call), status::NO_PROXY),
        _ => (missing_proxy(call), status::NO_PROXY),
    };
    Pairs::error(code, &message.unwrap_or_else(|refusal| refusal.message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_file_is_deleted_by_its_name_unless_a_variable_has_that_name() {
        let mut secrets = json!({"a": "1", "___file___:a": "2", "b": "3"});
        for left in [json!({"___file___:a": "2", "b": "3"}), json!({"b": "3"}), json!({"b": "3"})] {
            super::remove(secrets.as_object_mut().unwrap(), "a");
            assert_eq!(secrets, left);
        }
    }
}
