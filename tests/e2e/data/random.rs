//! Random trees and commands. Either the submission is refused, or the outputs equal those of a plain loop over the
//! files, and nothing else in the tree has changed.

use super::{Site, stop};
use crate::common::Program;
use moso_needs::needs;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

/// The seeds to try, as `FIRST..END`.
const SEEDS: &str = "MOSO_FILE_SEEDS";

const NAMES: [&str; 26] = [
    "a.dat",
    "b.dat",
    "c.dat",
    "a.txt",
    "run1.dat",
    "run[1].dat",
    "a b.dat",
    " c.dat",
    "-n.dat",
    "it's.dat",
    "\"q\".dat",
    "$(touch RAN).dat",
    "`touch RAN`.dat",
    "x;touch RAN;.dat",
    "$HOME.dat",
    "{input}.dat",
    "{a,b}.dat",
    "?.dat",
    "a\\b.dat",
    "t\tb.dat",
    "ü.dat",
    "a,b.dat",
    "a=b.dat",
    ".hidden.dat",
    "x&y.dat",
    "0",
];
const FOLDERS: [&str; 7] = ["in", "in", "in", "in/sub", "in/s [1]", "in/.git", "out"];
/// Where links lead, from a folder of the first level.
const TARGETS: [&str; 7] = ["a.dat", "../in/b.dat", "../out", "..", ".", "sub", "../elsewhere.dat"];
const OUTPUTS: [&str; 9] = [
    "new",
    "new/{stem}.out",
    "new/{index}",
    "new o'dd/{index}.{name}",
    "out",
    "in",
    "alias",
    "in/sub",
    "in/{stem}.out",
];
const WRAPPERS: [&[&str]; 6] = [
    &["sh", "-c"],
    &["bash", "-c"],
    &["env", "-i", "PATH=/usr/bin:/bin", "sh", "-ec"],
    &["timeout", "600", "bash", "-c"],
    &["env", "A=b", "timeout", "600", "sh", "-c"],
    &["timeout", "600", "env", "bash", "-euo", "pipefail", "-c"],
];
/// Each writes the name of the first input on a line, and then all inputs.
const SCRIPTS: [&str; 6] = [
    "printf '%s\\n' {name} > {output}; cat {inputs} >> {output}",
    "printf '%s\\n' \"{name}\" | cat - {inputs} > \"{output}\"",
    "name=x; (printf '%s\\n' '{name}'; cat {inputs}; : ${name}) > '{output}'",
    "basename {input} > {output}; for f in {inputs}; do cat \"$f\"; done >> {output}",
    "basename \"{input}\" > {output}; (sleep 0.05; cat {inputs} >> {output}) &",
    "sh -c 'basename {input}' > \"$(printf %s {output})\"; cat {inputs} >> {output}",
];

/// The content of each file and the target of each link below a folder.
fn snapshot(folder: &Path) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        match path.read_link() {
            Ok(target) => drop(all.insert(path, format!("link to {target:?}"))),
            Err(_) if path.is_dir() => all.extend(snapshot(&path)),
            Err(_) => drop(all.insert(path.clone(), fs::read_to_string(path).unwrap())),
        }
    }
    all
}

fn plant(top: &Path, random: &mut StdRng) {
    FOLDERS.iter().for_each(|folder| fs::create_dir_all(top.join(folder)).unwrap());
    fs::write(top.join("elsewhere.dat"), "elsewhere\n").unwrap();
    symlink("in", top.join("alias")).unwrap();
    for number in 0..random.random_range(2..9) {
        let path = top.join(FOLDERS.choose(random).unwrap()).join(NAMES.choose(random).unwrap());
        match random.random_range(0..12) {
            _ if path.symlink_metadata().is_ok() => {}
            0 | 1 => symlink(TARGETS.choose(random).unwrap(), path).unwrap(),
            2 => fs::hard_link(top.join("elsewhere.dat"), path).unwrap(),
            _ => fs::write(path, format!("file {number}\n")).unwrap(),
        }
    }
}

/// The files of a folder as a shell lists them. With `seen`, also those of the folders below it.
fn listed(folder: &Path, ending: &str, mut seen: Option<&mut Vec<PathBuf>>) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| !path.file_name().unwrap().to_str().unwrap().starts_with('.'));
    let mut files: Vec<PathBuf> =
        paths.iter().filter(|path| path.is_file() && path.to_str().unwrap().ends_with(ending)).cloned().collect();
    paths.sort_by_key(|path| (path.is_symlink(), path.clone()));
    for path in paths.iter().filter(|path| path.is_dir()) {
        let real = path.canonicalize().unwrap();
        if let Some(seen) = seen
            .as_deref_mut()
            .filter(|seen| !seen.contains(&real) && !folder.canonicalize().unwrap().starts_with(&real))
        {
            seen.push(real);
            files.extend(listed(path, ending, Some(seen)));
        }
    }
    files.sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    files
}

/// A word for `--input`, and the files that it means, each once.
fn choose_input(top: &Path, random: &mut StdRng) -> (String, Vec<PathBuf>) {
    let (word, mut files) = match random.random_range(0..5) {
        0 => ("in", listed(&top.join("in"), "", None)),
        1 => ("alias/*.dat", listed(&top.join("alias"), ".dat", None)),
        2 => ("in/s [1]/../*", listed(&top.join("in/s [1]/.."), "", None)),
        3 => ("in/**/*.dat", Vec::new()),
        _ => {
            ("@list", ["in", "alias", "in/sub"].iter().flat_map(|folder| listed(&top.join(folder), "", None)).collect())
        }
    };
    if word == "in/**/*.dat" {
        let mut seen = vec![top.join("in"), top.join("in/sub"), top.join("in/s [1]")];
        files = ["in", "in/s [1]", "in/sub"]
            .iter()
            .flat_map(|folder| listed(&top.join(folder), ".dat", Some(&mut seen)))
            .collect();
        files.sort_by(|one, other| one.as_os_str().cmp(other.as_os_str()));
    } else if word == "@list" {
        files.shuffle(random);
        fs::write(top.join("list"), files.iter().map(|file| format!("{}\n", file.display())).collect::<String>())
            .unwrap();
    }
    // Of several names of a file, the first that is no link counts.
    let inode = |file: &PathBuf| file.metadata().unwrap().ino();
    let first = |file: &PathBuf| {
        let same = || (0..files.len()).filter(|&at| inode(&files[at]) == inode(file));
        same().find(|&at| !files[at].is_symlink()).or(same().next()).unwrap()
    };
    let kept: BTreeSet<usize> = files.iter().map(first).collect();
    (word.into(), kept.into_iter().map(|at| files[at].clone()).collect())
}

/// What a plain loop over the files would write.
fn plain_loop(top: &Path, files: &[PathBuf], per_job: usize, output: &str) -> BTreeMap<PathBuf, String> {
    let (folder, pattern) =
        output.split_once("/{").map_or((output, "{name}".into()), |(folder, name)| (folder, format!("{{{name}")));
    let folder = top.join(folder).canonicalize().unwrap_or_else(|_| top.join(folder));
    let job = |(index, files): (usize, &[PathBuf])| {
        let name = files[0].file_name().unwrap().to_str().unwrap();
        let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
        let file = pattern.replace("{index}", &index.to_string()).replace("{stem}", stem).replace("{name}", name);
        let content: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
        (folder.join(file), format!("{name}\n{content}"))
    };
    files.chunks(per_job).enumerate().map(job).collect()
}

/// Returns whether the task was accepted.
async fn try_seed(site: &Site, seed: u64) -> bool {
    let (top, random) = (site.path(&seed.to_string()), &mut StdRng::seed_from_u64(seed));
    plant(&top, random);
    let top = top.canonicalize().unwrap();
    let (input, files) = choose_input(&top, random);
    let (output, per_job) = (OUTPUTS.choose(random).unwrap(), random.random_range(1..4));
    let mut submit = site.command(&["submit", "--queue", "Q", "--max-attempts", "1", "--wait", "--cwd"]);
    submit.arg(&top).args([
        "--input",
        &input,
        "--output",
        &format!("./{output}"),
        "--files-per-job",
        &per_job.to_string(),
        "--",
    ]);
    submit.args(*WRAPPERS.choose(random).unwrap()).arg(SCRIPTS.choose(random).unwrap()).current_dir(&top);
    let (mut expected, outputs) = (snapshot(&top), plain_loop(&top, &files, per_job, output));
    let run = Program::start(&mut submit).end().await;
    let case = format!("{SEEDS}={seed}..{}: {:?}: {run:?}", seed + 1, submit.as_std());
    let is_accepted = !run.stdout.is_empty();
    assert!(run.code == Some(0) || !is_accepted && !run.stderr.contains("panicked"), "{case}");
    if is_accepted {
        assert!(
            outputs.len() == files.len().div_ceil(per_job) && outputs.keys().all(|path| !expected.contains_key(path)),
            "{case}"
        );
        expected.extend(outputs);
    }
    assert_eq!(snapshot(&top), expected, "{case}");
    is_accepted
}

#[needs(time)]
#[tokio::test]
async fn a_task_is_refused_or_does_what_a_plain_loop_does() {
    let seeds = std::env::var(SEEDS).unwrap_or_else(|_| "0..80".into());
    let seeds = seeds.split_once("..").map(|(first, end)| first.parse::<u64>().unwrap()..end.parse().unwrap()).unwrap();
    let (site, mut accepted) = (Site::with(0).await, 0);
    for seeds in seeds.clone().collect::<Vec<_>>().chunks(100) {
        // Nobody reads what a worker prints, and a full pipe would stop it.
        let worker = site.worker();
        for &seed in seeds {
            accepted += u64::from(try_seed(&site, seed).await);
        }
        stop(worker).await;
    }
    println!("{accepted} of {} tasks were accepted", seeds.end - seeds.start);
    assert!(accepted >= (seeds.end - seeds.start) / 3, "refusing is no way to pass: {accepted} were accepted");
}
