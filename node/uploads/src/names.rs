//! The names that moso's own API gives to files. PanDA's clients choose theirs, and may not use these.

use crate::disk::hex;
use moso_proto::step::build_file;

const RANDOM_CHARS: usize = 32;
const VALUE: &str = "value";

/// A name that is hard to guess.
pub fn random() -> String {
    format!("sources.{}.moso", &hex(&rand::random())[..RANDOM_CHARS])
}

/// The same for what a job returns.
pub fn of_value() -> String {
    random().replacen("sources", VALUE, 1)
}

/// Whether this is a name [`of_value`].
pub fn is_value(name: &str) -> bool {
    is_random(name, VALUE)
}

/// Whether this is a [`random`] name, or that of a value or of a build's result.
pub fn is_own(name: &str) -> bool {
    let is_build =
        name.split('.').nth(1).and_then(|task| task.parse().ok()).is_some_and(|task| name == build_file(task));
    is_random(name, "sources") || is_value(name) || is_build
}

fn is_random(name: &str, kind: &str) -> bool {
    let middle = name.split('.').nth(1).unwrap_or_default();
    middle.len() == RANDOM_CHARS && name == format!("{kind}.{middle}.moso")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_moso_gives_are_its_own() {
        assert!(is_own(&random()) && is_own(&build_file(7)) && is_own(&of_value()));
        assert!(is_value(&of_value()) && !is_value(&random()));
        assert!(!is_own("notes.moso") && !is_own("sources.x.moso") && !is_own("build.7.tgz"));
    }
}
