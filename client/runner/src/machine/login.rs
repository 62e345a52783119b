//! Keeps jobs from using another user's saved login by accident.
//!
//! A job runs under the worker's account, so a client in the job would find what `moso login` or `moso up` has saved
//! there. That is another user's only if the worker was told to trust all users, or was given other credentials than the
//! account's. Only isolation keeps a job from reading those files on purpose.

use moso_client::Discovery;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long the saved login's user is cached. Reading its files for every job would slow down short jobs.
const CACHE_TIME: Duration = Duration::from_secs(1);
const TOKEN: &str = "MOSO_TOKEN";

/// Disables the saved login in a job's variables, unless it is the login of the job's owner.
pub fn withhold(env: &mut BTreeMap<String, String>, owner: &str) {
    if must_withhold(env, owner, saved_user().as_deref()) {
        env.insert(TOKEN.to_owned(), Discovery::NO_TOKEN.to_owned());
    }
}

fn must_withhold(env: &BTreeMap<String, String>, owner: &str, saved_user: Option<&str>) -> bool {
    let has_chosen = env.contains_key(TOKEN) || env.get("MOSO_CERT").is_some_and(|file| !file.is_empty());
    !has_chosen && saved_user.is_some_and(|user| user != owner)
}

/// The user as whom a client without any settings acts under this account.
fn saved_user() -> Option<String> {
    static CACHE: Mutex<Option<(Instant, Option<String>)>> = Mutex::new(None);
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.take_if(|(read_at, _)| read_at.elapsed() >= CACHE_TIME);
    let read = || Discovery::default().settings().ok()?.user();
    cache.get_or_insert_with(|| (Instant::now(), read())).1.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_login_is_only_for_its_own_users_jobs() {
        let logins = [Some("operator"), Some(""), Some("ann"), None];
        assert_eq!(logins.map(|user| must_withhold(&BTreeMap::new(), "ann", user)), [true, true, false, false]);
        for name in [TOKEN, "MOSO_CERT"] {
            assert!(!must_withhold(&[(name.into(), "own".into())].into(), "ann", Some("operator")), "{name}");
        }
    }
}
