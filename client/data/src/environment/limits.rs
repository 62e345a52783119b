//! The soft resource limits that a job can take over from its submitter.

use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;

/// Limits on time, memory and processes are left out, because those of a login node are not meant for jobs.
const PASSED: [(&str, Resource); 4] = [
    ("core", Resource::Core),
    ("memlock", Resource::Memlock),
    ("nofile", Resource::Nofile),
    ("stack", Resource::Stack),
];

pub(crate) fn current() -> BTreeMap<String, Option<u64>> {
    PASSED.into_iter().map(|(name, resource)| (name.to_owned(), getrlimit(resource).current)).collect()
}

/// The options with which `prlimit` sets these limits, and a note for each that this process's hard limit lowers.
pub fn prlimit_options(limits: &BTreeMap<String, Option<u64>>) -> (Vec<String>, Vec<String>) {
    let (mut options, mut notes) = (Vec::new(), Vec::new());
    for (name, resource) in PASSED {
        let Some(&wanted) = limits.get(name) else { continue };
        let possible = wanted.into_iter().chain(getrlimit(resource).maximum).min();
        let value = possible.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
        options.push(format!("--{name}={value}:"));
        notes.extend(
            (possible != wanted).then(|| format!("the {name} limit was lowered to the worker's hard limit of {value}")),
        );
    }
    (options, notes)
}
