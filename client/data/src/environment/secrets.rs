//! Recognises variables that unmistakably hold a secret, which should not reach the cluster's disks and backups. In doubt
//! it says no: a job may need the variable, and only its owner, operators and its worker can read it.

use super::names::matches;

/// Words of a name that always indicate a secret.
const SECRET_WORDS: &str = "*PASSWORD *PASSWD *PASSPHRASE *SECRET SECRET* *TOKEN SSHPASS";
/// The same for the last words of a name, which are written together or apart.
const SECRET_ENDINGS: &str = "*APIKEY *ACCESSKEY";
/// Names that at most say where a secret is, or how it is used.
const HARMLESS_NAMES: &str = "*_FILE *_PATH *_DIR *_TYPE *_HOST BASH_FUNC_*";
/// The API keys of widely used services.
const KNOWN_KEYS: &str =
    "ghp_* gho_* ghs_* ghu_* github_pat_* glpat-* sk-* sk_live_* xox* hf_* pypi-* AKIA* ASIA* AGE-SECRET-KEY-*";
/// Parts of private keys, connection strings and HTTP headers, in lower case.
const SECRET_TEXTS: [&str; 10] = [
    "private key-----",
    "password=",
    "secret=",
    "token=",
    "api_key=",
    ";pwd=",
    "bearer ",
    "accountkey=",
    "sharedaccesskey=",
    "sharedaccesssignature=",
];
/// Generated keys have at least this many bytes.
const KEY_BYTES_MIN: usize = 20;

pub(super) fn is_secret(name: &str, value: &str) -> bool {
    !value.is_empty() && (has_secret_name(&name.to_ascii_uppercase()) || has_secret_value(value))
}

/// Whether a value contains a secret that is too distinctive to be there by chance, unlike a word or a directory.
pub(super) fn is_copied_in(secret: &str, value: &str) -> bool {
    secret.len() >= KEY_BYTES_MIN && !secret.starts_with('/') && value.contains(secret)
}

fn has_secret_name(name: &str) -> bool {
    let words: Vec<_> = name.split(|c: char| !c.is_ascii_alphabetic()).collect();
    !matches(HARMLESS_NAMES, name)
        && (words.iter().any(|word| matches(SECRET_WORDS, word)) || matches(SECRET_ENDINGS, &words.concat()))
}

fn has_secret_value(value: &str) -> bool {
    let lower = value.to_ascii_lowercase();
    let is_jwt = |word: &str| word.starts_with("eyJ") && word.matches('.').count() >= 2;
    SECRET_TEXTS.iter().any(|text| lower.contains(text))
        || value.len() >= KEY_BYTES_MIN && matches(KNOWN_KEYS, value)
        || value.split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c)).any(is_jwt)
        || value.split("://").skip(1).any(has_credentials)
}

/// Whether the part of a URL after its scheme has a password, or a token in place of the user's name.
fn has_credentials(url: &str) -> bool {
    let authority = url.split(['/', ' ']).next().unwrap_or_default();
    authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(':') || user.len() >= KEY_BYTES_MIN)
}
