//! What a verification found: what is wrong, where, and what to do about it.

use moso_base::error::Error;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// What to do about a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The log, which all replicas share, or the identity is damaged.
    ReplaceNode,
    /// The state of one replica is damaged.
    ReplaceReplica(u16),
    /// Replicas differ, and it is unknown which is right.
    Compare(u16),
    /// Nothing is lost yet.
    CheckDisk,
    /// The folder cannot be examined. The message says what to do.
    AsSaid,
    /// A newer version wrote this, so it may be intact.
    Upgrade,
}

impl Remedy {
    /// This remedy, unless the error does not indicate damage.
    pub fn unless_newer(self, error: &Error) -> Remedy {
        if matches!(error, Error::NewerFormat { .. }) { Remedy::Upgrade } else { self }
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remedy::ReplaceNode => {
                write!(
                    f,
                    "replace the node: keep this directory, and start the node with an empty directory and a \
                     new node number"
                )
            }
            Remedy::ReplaceReplica(0) => {
                write!(
                    f,
                    "replace the node: every node needs a replica of the meta group, and this node's replica \
                     must not be used again"
                )
            }
            Remedy::ReplaceReplica(shard) => write!(
                f,
                "replace the replica of shard {shard}: the node can start, but it rebuilds this replica only \
                 once it knows of the damage"
            ),
            Remedy::Compare(shard) => write!(
                f,
                "do not start these nodes: keep the directories, compare `moso-node dump --shard {shard} --state` \
                 of each, and replace the replica that differs from the others"
            ),
            Remedy::CheckDisk => write!(f, "nothing is lost; the disk or the memory is failing, so check both"),
            Remedy::AsSaid => write!(f, "correct this, then verify again"),
            Remedy::Upgrade => {
                write!(
                    f,
                    "leave the directory unchanged, and verify it again with the version of moso-node that wrote it"
                )
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The folder, and the file, shard or record in it.
    pub location: String,
    pub what: String,
    pub remedy: Remedy,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.remedy == Remedy::Upgrade { "NEWER" } else { "DAMAGED" };
        write!(f, "{verdict} {}: {}; {}", self.location, self.what, self.remedy)
    }
}

/// Prints findings and notes, and collects the findings.
pub struct Report<'a> {
    out: &'a mut dyn Write,
    folder: PathBuf,
    findings: Vec<Finding>,
    failed: io::Result<()>,
}

impl<'a> Report<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Report { out, folder: PathBuf::new(), findings: Vec::new(), failed: Ok(()) }
    }

    /// Sets the folder to which the following findings belong.
    pub fn about(&mut self, folder: &Path) {
        self.folder = folder.to_owned();
    }

    pub fn note(&mut self, text: impl fmt::Display) {
        let folder = self.folder.display().to_string();
        self.print(format_args!("{folder}: {text}"));
    }

    /// Reports that something is wrong.
    pub fn finding(&mut self, location: impl fmt::Display, what: impl fmt::Display, remedy: Remedy) {
        let location = format!("{}: {location}", self.folder.display());
        let finding = Finding { location, what: what.to_string(), remedy };
        self.print(format_args!("{finding}"));
        self.findings.push(finding);
    }

    /// The number of findings so far that have this remedy.
    pub fn count(&self, remedy: Remedy) -> usize {
        self.findings.iter().filter(|finding| finding.remedy == remedy).count()
    }

    pub fn print(&mut self, line: fmt::Arguments<'_>) {
        if self.failed.is_ok() {
            self.failed = writeln!(self.out, "{line}");
        }
    }

    /// Returns all findings.
    pub fn end(self) -> io::Result<Vec<Finding>> {
        self.failed.map(|()| self.findings)
    }
}

/// Maximum records of one kind that are reported individually.
const NAMED_MAX: usize = 5;

/// Reports the first few jobs or tasks, and how many more there are.
pub fn name_some(shard: u16, which: &BTreeSet<u64>, what: &str, report: &mut Report<'_>) {
    for seq in which.iter().take(NAMED_MAX) {
        report.finding(format_args!("shard {shard}, job or task {seq}"), what, Remedy::ReplaceReplica(shard));
    }
    if which.len() > NAMED_MAX {
        report.note(format_args!("shard {shard}: and {} more like this", which.len() - NAMED_MAX));
    }
}
