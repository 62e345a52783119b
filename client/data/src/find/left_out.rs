//! Names what a search for input files passes over, so that nobody takes a part for the whole.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};

/// Maximum number of names in one warning.
const NAMES_MAX: usize = 10;

/// By what the warning says: the number of the files, and the first names.
#[derive(Default)]
pub(crate) struct LeftOut(Mutex<BTreeMap<&'static str, (usize, Vec<String>)>>);

impl LeftOut {
    pub fn folder(&self, name: impl Display) {
        self.add("subfolders are left out, unless the input is DIR/**/*", name);
    }

    pub fn hidden(&self, name: impl Display) {
        self.add("hidden names are left out, unless a pattern has their dot", name);
    }

    pub fn special(&self, name: impl Display) {
        self.add("pipes, sockets and devices are left out", name);
    }

    pub fn dead(&self, name: impl Display) {
        self.add("links that lead to no file are left out for now", name);
    }

    pub fn circle(&self, name: impl Display) {
        self.add("links to a folder above them are not followed", name);
    }

    pub fn unreadable(&self, name: impl Display) {
        self.add("you may not read these inputs, so their jobs fail unless the workers may", name);
    }

    pub fn lost(&self, name: impl Display) {
        self.add("no site has these inputs, so each gets a job of its own, which fails until one has", name);
    }

    pub fn again(&self, name: &str, kept: &str) {
        let shown = if name == kept { name.to_owned() } else { format!("{name} is the same file as {kept}") };
        self.add("a file that is named several times is read once, and later files move up", shown);
    }

    fn add(&self, kind: &'static str, name: impl Display) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (count, names) = all.entry(kind).or_default();
        *count += 1;
        names.extend((names.len() < NAMES_MAX).then(|| name.to_string().escape_debug().to_string()));
    }

    pub fn warnings(&self) -> Vec<String> {
        let warning = |(kind, (count, names)): (&&str, &(usize, Vec<String>))| match count - names.len() {
            0 => format!("{kind}: {}", names.join(", ")),
            more => format!("{kind}: {} and {more} more", names.join(", ")),
        };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().map(warning).collect()
    }

    pub fn warn(&self) {
        self.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    }
}
