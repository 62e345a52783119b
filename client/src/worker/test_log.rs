//! Captures the log in tests.

/// Returns the warnings that `run` logs on this thread.
pub(super) fn warnings(run: impl FnOnce()) -> String {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let writer = std::sync::Arc::new(file.reopen().expect("the file exists"));
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false).with_writer(writer);
    tracing::subscriber::with_default(log.finish(), run);
    std::fs::read_to_string(file.path()).expect("the log is text")
}
