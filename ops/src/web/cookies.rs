//! Cookies of any length. Browsers drop a cookie of over 4 KiB (RFC 6265, 6.1), and a token with many groups is longer,
//! so a long value is split over the cookies `NAME`, `NAME-1`, `NAME-2` and so on.

use axum::http::HeaderMap;
use axum::http::header::COOKIE;
use std::collections::HashMap;

/// Maximum length of one cookie's value, bytes. Its name and attributes count towards the browser's limit too.
const PART_BYTES_MAX: usize = 3_800;

fn part_name(name: &str, index: usize) -> String {
    if index == 0 { name.to_owned() } else { format!("{name}-{index}") }
}

/// The `Set-Cookie` headers that store an ASCII value. An empty value removes the cookie.
pub fn set(name: &str, value: &str, attributes: &str) -> Vec<String> {
    let parts = value.as_bytes().chunks(PART_BYTES_MAX).map(String::from_utf8_lossy).enumerate();
    let mut headers: Vec<_> =
        parts.map(|(index, part)| format!("{}={part}; {attributes}", part_name(name, index))).collect();
    // Reading stops at the first missing part, so the rest of an earlier, longer value does no harm.
    headers.push(format!("{}=; {attributes}; Max-Age=0", part_name(name, headers.len())));
    headers
}

/// The value that [`set`] stored.
pub fn get(headers: &HeaderMap, name: &str) -> Option<String> {
    let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    // Of two cookies with one name, the first counts.
    let cookies: HashMap<_, _> =
        lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('=')).rev().collect();
    let value: String = (0..).map_while(|index| cookies.get(&*part_name(name, index)).copied()).collect();
    Some(value).filter(|value| !value.is_empty())
}
