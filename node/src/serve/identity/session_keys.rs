//! Ties worker sessions to their users.
//!
//! A worker draws its session's number, and whoever knows this number can report on the session's leases, through any
//! node. To keep others from using it, shards know the session by a different number: a keyed digest of the user's name
//! and the session's number. Nobody can compute it for another user, so it may be shown in views. This costs one digest
//! per stream and nothing per job. Workers of the same user are only kept apart by their random numbers.
//!
//! All nodes have the same keys, in a file. Each key has a number. A worker is told which key was used, and names it
//! when it reconnects, so sessions survive a change of keys. Removing a key ends the leases of its sessions.

use aws_lc_rs::hmac;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Maximum keys in the file: the current one, the previous one, and a few to spare.
const KEYS_MAX: usize = 8;
/// Digits of a key: 32 bytes in hexadecimal.
const KEY_HEX: usize = 64;

/// A key's number; 0: none, because callers are not authenticated.
pub type SessionKey = u32;

/// Keys by number. The highest is in use.
#[derive(Debug)]
pub struct SessionKeys {
    keys: BTreeMap<SessionKey, hmac::Key>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    keys: BTreeMap<SessionKey, String>,
}

/// This node does not have the session's key (yet).
#[derive(Debug, PartialEq, Eq)]
pub struct KeyMissing;

impl SessionKeys {
    /// Parses `{"keys": {"1": "64 hexadecimal digits"}}`.
    ///
    /// # Errors
    /// A message, which contains no keys.
    pub fn from_json(json: &[u8]) -> Result<SessionKeys, String> {
        let file: File =
            serde_json::from_slice(json).map_err(|error| format!("invalid JSON in line {}", error.line()))?;
        if file.keys.is_empty() || file.keys.len() > KEYS_MAX {
            return Err(format!("there must be 1 to {KEYS_MAX} keys, not {}", file.keys.len()));
        }
        let mut keys = BTreeMap::new();
        for (number, text) in file.keys {
            let bytes = unhex(&text).filter(|_| number > 0);
            let bytes = bytes.ok_or_else(|| {
                format!("key {number}: the key must be {KEY_HEX} hexadecimal digits, and its number must be at least 1")
            })?;
            keys.insert(number, hmac::Key::new(hmac::HMAC_SHA256, &bytes));
        }
        Ok(SessionKeys { keys })
    }

    /// The number by which shards know a user's session, and the key from which it was made. `used` is the key that the
    /// worker names; 0: none yet.
    ///
    /// # Errors
    /// `KeyMissing` if this node does not have the key yet.
    pub fn number(&self, user: &str, session: u64, used: SessionKey) -> Result<(u64, SessionKey), KeyMissing> {
        // The newest is for a new session, or one whose key was removed.
        let (number, key) = self.find(used)?.map_or_else(|| self.newest(), |key| (used, key));
        let mut context = hmac::Context::with_key(key);
        context.update(b"moso session\0");
        context.update(&session.to_le_bytes());
        context.update(user.as_bytes());
        let tag = context.sign();
        let digest = u64::from_le_bytes(tag.as_ref()[..8].try_into().expect("a digest has 32 bytes"));
        Ok((digest.max(1), number))
    }

    pub(super) fn newest(&self) -> (SessionKey, &hmac::Key) {
        let (number, key) = self.keys.last_key_value().expect("there is a key");
        (*number, key)
    }

    /// `None`: the key was removed.
    pub(super) fn find(&self, number: SessionKey) -> Result<Option<&hmac::Key>, KeyMissing> {
        if number > self.newest().0 { Err(KeyMissing) } else { Ok(self.keys.get(&number)) }
    }
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let good = text.len() == KEY_HEX && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    good.then(|| (0..text.len()).step_by(2).filter_map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok()).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn keys(numbers: &[u32]) -> SessionKeys {
        let keys: BTreeMap<_, _> = numbers.iter().map(|n| (n.to_string(), format!("{n:064x}"))).collect();
        SessionKeys::from_json(serde_json::json!({ "keys": keys }).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_session_is_its_users_alone_and_the_same_on_every_node() {
        let (one, other) = (keys(&[1]), keys(&[1]));
        let anna = one.number("anna", 7, 0).unwrap();
        assert_eq!(other.number("anna", 7, 1).unwrap(), anna);
        assert_ne!(one.number("bob", 7, 0).unwrap().0, anna.0);
        assert_ne!(one.number("anna", 8, 0).unwrap().0, anna.0);
        // The shards' number is not the session's own.
        assert_ne!(one.number("anna", anna.0, 0).unwrap().0, anna.0);
        assert_ne!(one.number("bob", anna.0, 0).unwrap().0, anna.0);
        assert_ne!(keys(&[2]).number("anna", 7, 0).unwrap().0, anna.0);
    }

    #[test]
    fn sessions_live_on_while_a_new_key_takes_over() {
        let (old, both, new) = (keys(&[1]), keys(&[1, 2]), keys(&[2]));
        let session = old.number("anna", 7, 0).unwrap();
        assert_eq!(session.1, 1);
        assert_eq!(both.number("anna", 7, 1).unwrap(), session);
        let fresh = both.number("anna", 7, 0).unwrap();
        assert_eq!(fresh.1, 2);
        assert_eq!(old.number("anna", 7, 2), Err(KeyMissing), "another node has this key");
        assert_eq!(new.number("anna", 7, 1).unwrap(), fresh, "the key was removed: this is a new session");
    }

    #[test]
    fn a_bad_file_is_refused_without_telling_the_key() {
        let secret = "f".repeat(63);
        for text in [
            "{}",
            r#"{"keys":{}}"#,
            r#"{"keys":{"0":"00"}}"#,
            &format!(r#"{{"keys":{{"1":"{secret}"}}}}"#),
            &format!(r#"{{"keys":{{"0":"{secret}f"}}}}"#),
            &format!(r#"{{"keys":{{"1":"{secret}g"}}}}"#),
            &format!(r#"{{"keys":{{"1":"{secret}f","x":1}}}}"#),
        ] {
            let error = SessionKeys::from_json(text.as_bytes()).unwrap_err();
            assert!(!error.contains("ffff"), "{error}");
        }
    }
}
