//! Jobs that call a function, and the values that jobs return.

/// The body type of calls of Python functions.
pub const PYTHON: &str = "python function call";
/// The name that stored tasks may have for [`PYTHON`]. New tasks never get it.
pub const STORED_PYTHON: &str = "python call";
/// Maximum size of a value that travels with its result, bytes. Every replica keeps it with the job.
pub const VALUE_INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a returned value, bytes. It passes through the log of a shard, which delays other jobs.
pub const VALUE_BYTES_MAX: usize = 100 << 20;
/// Maximum number of jobs for which one call waits: their shard looks at each.
pub const AWAITED_MAX: usize = 4_096;

const PYTHON_TAG: &str = "python:";

/// Whether bodies of this type are calls of Python functions.
pub fn is_python(body_type: &str) -> bool {
    [PYTHON, STORED_PYTHON].contains(&body_type)
}

/// The tag of workers that have this Python, such as `3.12`. Functions do not carry over to another minor version.
pub fn python_tag(version: &str) -> String {
    format!("{PYTHON_TAG}{version}")
}

/// The version in a [`python_tag`]. `None`: it is another kind of tag.
pub fn python_of(tag: &str) -> Option<&str> {
    tag.strip_prefix(PYTHON_TAG)
}

/// Says that a value is above [`VALUE_BYTES_MAX`], and what to do.
pub fn too_large(bytes: u64) -> String {
    format!(
        "the return value is {bytes} bytes, but the limit is {VALUE_BYTES_MAX}: write it to a file and return \
         the file name"
    )
}
