//! `moso-node verify`: checks stopped nodes' folders for damage, and compares their replicas.

mod archive;
mod log;
mod replica;

use self::replica::Verified;
use super::finding::{Finding, Remedy, Report};
use super::folder::{ReplicaFolder, StoppedFolder};
use moso_base::error::Error;
use moso_base::error::FolderFault;
use moso_store::{Applied, DamagedReplica, SharedOptions, SharedRocks, StateStore};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// For each shard, the positions of all replicas. Digests are compared there.
type Positions = BTreeMap<u16, BTreeSet<(u64, u64)>>;
/// Digests by shard and position, each with its folder.
type Digests = BTreeMap<(u16, u64, u64), Vec<(PathBuf, u64)>>;

/// Verifies folders and prints the result. Returns whether nothing is wrong.
pub fn verify(folders: &[PathBuf], out: &mut dyn Write) -> io::Result<bool> {
    let findings = findings(folders, out)?;
    match findings.len() {
        0 => writeln!(out, "nothing is wrong")?,
        count => writeln!(out, "{count} findings")?,
    }
    Ok(findings.is_empty())
}

pub fn findings(folders: &[PathBuf], out: &mut dyn Write) -> io::Result<Vec<Finding>> {
    let mut report = Report::new(out);
    let shared = match SharedRocks::new(&SharedOptions::default()) {
        Ok(shared) => shared,
        Err(error) => {
            report.finding("RocksDB", error, Remedy::AsSaid);
            return report.end();
        }
    };
    let (mut opened, mut given) = (Vec::new(), BTreeSet::new());
    for path in folders {
        report.about(path);
        if !given.insert(path.canonicalize().unwrap_or_else(|_| path.clone())) {
            report.finding("directory", "is specified twice", Remedy::AsSaid);
            continue;
        }
        match StoppedFolder::open(path) {
            Ok(mut folder) => {
                folder.choose_states(&shared);
                opened.push(folder);
            }
            Err(error @ Error::Folder { fault: FolderFault::Damaged, .. }) => {
                report.finding("identity", error, Remedy::ReplaceNode);
            }
            Err(error) => report.finding("directory", &error, Remedy::AsSaid.unless_newer(&error)),
        }
    }
    check_kin(&opened, &mut report);
    let positions = positions(&opened, &shared);
    let mut digests = Digests::new();
    for folder in &opened {
        report.about(&folder.path);
        verify_folder(folder, &shared, &positions, &mut digests, &mut report);
    }
    compare(&digests, &mut report);
    report.end()
}

/// Checks that the folders belong to the same cluster, and are not copies of each other.
fn check_kin(folders: &[StoppedFolder], report: &mut Report<'_>) {
    let mut seen = BTreeSet::new();
    for folder in folders {
        report.about(&folder.path);
        let identity = &folder.identity;
        if let Some(first) = folders.first().filter(|first| first.identity.cluster != identity.cluster) {
            let what = format!(
                "belongs to cluster {:?}, but the first directory belongs to {:?}",
                identity.cluster, first.identity.cluster
            );
            report.finding("identity", what, Remedy::AsSaid);
        }
        if !seen.insert(identity.store) {
            let what = format!("has the same ID ({}) as another directory: one is a copy of the other", identity.store);
            report.finding("identity", what, Remedy::AsSaid);
        }
    }
}

fn positions(folders: &[StoppedFolder], shared: &SharedRocks) -> Positions {
    let mut positions = Positions::new();
    for replica in folders.iter().flat_map(|folder| &folder.replicas) {
        // If it cannot be opened, that is reported when its folder is verified.
        let store = StateStore::open_read_only(&replica.path, replica.shard, shared);
        if let Some((applied, _)) = store.ok().and_then(|store| store.applied()) {
            positions.entry(replica.shard).or_default().insert((applied.index, applied.term));
        }
    }
    positions
}

fn verify_folder(
    folder: &StoppedFolder,
    shared: &SharedRocks,
    positions: &Positions,
    digests: &mut Digests,
    report: &mut Report<'_>,
) {
    let identity = &folder.identity;
    report.note(format_args!(
        "node {} of cluster {:?}, store {}, format {}",
        identity.node, identity.cluster, identity.store, identity.format
    ));
    let log = log::verify(&folder.path, report);
    let mut without_state: BTreeSet<u16> = log.iter().flat_map(|log| log.shards()).collect();
    // The log also names the shards that have moved away.
    without_state.retain(|shard| log.as_ref().is_some_and(|log| log.load(*shard).last_index > 0));
    let runs = |replica: &&ReplicaFolder| {
        !folder.damaged.iter().any(|damaged| (damaged.shard, damaged.peer) == (replica.shard, replica.peer))
    };
    for replica in folder.replicas.iter().filter(runs) {
        without_state.remove(&replica.shard);
        let goals: Vec<Applied> =
            positions.get(&replica.shard).into_iter().flatten().map(|&(index, term)| Applied { index, term }).collect();
        let remedy = Remedy::ReplaceReplica(replica.shard);
        let earlier = report.count(remedy);
        for Verified { at, digest } in replica::verify(replica, shared, log.as_ref(), &goals, report) {
            digests.entry((replica.shard, at.index, at.term)).or_default().push((folder.path.clone(), digest));
        }
        if replica.shard != 0 && report.count(remedy) > earlier {
            report.note(format_args!(
                "shard {}: a starting node may not notice this damage; if the shard's other replicas are intact, \
                 create the empty file {} before you start the node, so that it rebuilds this one",
                replica.shard,
                moso_store::state::damage_mark(&replica.path).display()
            ));
        }
    }
    for path in &folder.aside {
        report.note(format_args!("{} belongs to a damaged replica: delete it when you no longer need it", name(path)));
    }
    for DamagedReplica { shard, peer, reason } in &folder.damaged {
        report.note(format_args!("shard {shard}: replica {peer} is damaged and will not run again: {reason}"));
    }
    let aside = |shard: &u16| folder.damaged.iter().any(|replica| replica.shard == *shard);
    for shard in without_state.into_iter().filter(|shard| !aside(shard)) {
        let location = format!("shard {shard}");
        report.finding(location, "it has a log, but its state directory is missing", Remedy::ReplaceReplica(shard));
    }
}

fn name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Compares replicas that have applied the same entries. They must be equal.
fn compare(digests: &Digests, report: &mut Report<'_>) {
    for ((shard, index, term), of) in digests.iter().filter(|(_, of)| of.len() > 1) {
        let different: BTreeSet<u64> = of.iter().map(|(_, digest)| *digest).collect();
        if different.len() == 1 {
            let replicas = of.len();
            report
                .print(format_args!("shard {shard}: {replicas} replicas agree at applied index {index}, term {term}"));
            continue;
        }
        let each: Vec<String> =
            of.iter().map(|(path, digest)| format!("{} has {digest:016x}", path.display())).collect();
        report.about(&of[0].0);
        report.finding(
            format_args!("shard {shard}, index {index}, term {term}"),
            format_args!("replicas that applied the same entries differ: {}", each.join(", ")),
            Remedy::Compare(*shard),
        );
    }
}
