//! The limits of a job's result, which workers and nodes both check.

/// Maximum number of bytes kept from the end of a job's output, because every replica stores them.
pub const OUTPUT_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of a result's details in bytes. A pilot's job report is usually about 10 KiB, and sometimes 100 KiB.
pub const DETAILS_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of errors in a result. PanDA has eight sources of errors.
pub const ERRORS_MAX: usize = 8;
/// Maximum size of an error's text in bytes. Longer texts are truncated.
pub const ERROR_TEXT_BYTES_MAX: usize = 1024;
/// Longest delay that a job can request before it runs again, ms: 30 days. It stays in the nodes' memory meanwhile.
pub const RETRY_AFTER_MS_MAX: u64 = 30 * 24 * 3_600_000;

impl crate::v1::RetryPolicy {
    /// Each attempt follows the last at once. 0 stands for the default number of attempts.
    pub fn without_delay(max_attempts: u32) -> Self {
        Self { max_attempts, backoff_initial_ms: Some(0), ..Self::default() }
    }
}

/// Checks whether a node can store a result.
///
/// # Errors
/// The code and the message with which a node refuses it.
#[cfg(feature = "messages")]
pub fn check(result: &crate::v1::JobResult) -> Result<(), (crate::Code, String)> {
    use crate::{Code, call::VALUE_INLINE_BYTES_MAX};

    let (output, errors, details) = (result.output.len(), result.errors.len(), result.details.len());
    if output > OUTPUT_BYTES_MAX || errors > ERRORS_MAX {
        let limits = format!("the limits are {OUTPUT_BYTES_MAX} bytes of output and {ERRORS_MAX} errors");
        return Err((
            Code::TooLarge,
            format!("result too large: it has {output} bytes of output and {errors} errors ({limits})"),
        ));
    }
    let is_object = || serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(&result.details).is_ok();
    if details > DETAILS_BYTES_MAX || details > 0 && !is_object() {
        let rule = format!("the details of a result must be a JSON object of at most {DETAILS_BYTES_MAX} bytes");
        return Err((Code::Invalid, format!("{rule} (got {details} bytes)")));
    }
    let value = result.value.as_ref().map_or(0, |value| value.bytes.len() + value.file.len());
    if value > VALUE_INLINE_BYTES_MAX {
        let rule = format!("the value in a result is limited to {VALUE_INLINE_BYTES_MAX} bytes");
        return Err((Code::TooLarge, format!("{rule}, but this one is {value} bytes: store it as a file")));
    }
    match result.retry_after_ms {
        Some(_) if result.outcome() != crate::v1::Outcome::Released => {
            Err((Code::Invalid, "retry_after_ms can be set only if the outcome is RELEASED".into()))
        }
        Some(ms) if ms > RETRY_AFTER_MS_MAX => {
            let limit = format!("the maximum of {RETRY_AFTER_MS_MAX} ms (30 days)");
            Err((Code::Invalid, format!("the retry delay of {ms} ms exceeds {limit}: ask for a shorter delay")))
        }
        _ => Ok(()),
    }
}

/// What errors of the same kind have in common: words with digits are replaced, because they name one file, host or
/// job.
#[doc(hidden)]
pub fn error_pattern(source: &str, code: impl std::fmt::Display, text: &str) -> String {
    // Scripts without letter case, such as Chinese, may have no spaces between words.
    let is_word = |c: char| c.is_numeric() || c.is_lowercase() || c.is_uppercase();
    let mut pattern = format!("{source} {code}: ");
    let mut rest = text;
    while let Some(start) = rest.find(is_word) {
        let end = rest[start..].find(|c| !is_word(c)).map_or(rest.len(), |length| start + length);
        let word = &rest[start..end];
        pattern += &rest[..start];
        pattern += if word.contains(|c: char| c.is_ascii_digit()) { "#" } else { word };
        rest = &rest[end..];
    }
    pattern += rest;
    let words: Vec<_> = pattern.split_whitespace().collect();
    words.join(" ").trim_end_matches(':').to_owned()
}
