//! What is special about the files of a task whose jobs keep looking for new ones.

use crate::error::{IoContext as _, Result, blocking, refuse};
use crate::find::{in_parallel, lines};
use crate::location::{Input, Location};
use crate::overwrite::is_same_folder;
use crate::target::Targets;
use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum time for which files must not have changed when a watch looks a last time.
pub(crate) const LAST_REST_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(500);

/// The files that have not changed for this long. Those at a server appear only once they are whole.
pub(crate) async fn settled(files: Vec<Input>, rest: Duration) -> Result<Vec<Input>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let is_settled = move |file: &Input| {
        // A copy can keep the time of its original, but not that of the last change.
        let changed = |found: std::fs::Metadata| {
            let time = Duration::new(found.ctime().unsigned_abs(), found.ctime_nsec() as u32);
            found.len() != file.bytes || now < time + rest
        };
        !file.is_path() || !std::fs::metadata(&file.path).map_or(true, changed)
    };
    blocking(move || in_parallel(&files, |file| Ok(is_settled(file).then(|| file.clone())))).await
}

/// Waits until none of these files has changed for this long, and returns them as they are then.
pub(crate) async fn await_rest(mut files: Vec<Input>, rest: Duration) -> Result<Vec<Input>> {
    loop {
        let renew = |file: &Input| match std::fs::metadata(&file.path) {
            _ if !file.is_path() => Ok(Some(file.clone())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map(|now| Some(file.renewed(&now))).context(|| format!("cannot read {}", file.path)),
        };
        files = blocking(move || in_parallel(&files, renew)).await?;
        if settled(files.clone(), rest).await?.len() == files.len() {
            return Ok(files);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Sorts out the files that a task has, also under another name. Returns those that are new or have changed.
pub(crate) fn new_among(mut found: Vec<Input>, known: &[Input]) -> Vec<Input> {
    let by_path: HashMap<&str, &Input> = known.iter().map(|input| (input.path.as_str(), input)).collect();
    let key = |input: &Input| (input.stamp.identity, input.stamp.modified_ms, input.bytes);
    let by_identity: HashSet<_> =
        known.iter().filter(|input| input.is_path() && input.stamp.identity != 0).map(key).collect();
    found.retain(|now| match by_path.get(now.path.as_str()) {
        Some(then) => then.differs_from(now),
        None => !by_identity.contains(&key(now)),
    });
    found
}

/// Refuses a new file that may be a known one under another name, on a file system that cannot tell.
pub(crate) fn check_not_renamed(new: &[Input], known: &[Input]) -> Result<()> {
    let is_anonymous = |input: &&Input| input.is_path() && input.stamp.identity == 0 && input.stamp.modified_ms != 0;
    let key = |input: &Input| (input.stamp.modified_ms, input.bytes);
    let by_key: HashMap<_, &Input> = new.iter().filter(is_anonymous).map(|input| (key(input), input)).collect();
    for then in known.iter().filter(is_anonymous) {
        if let Some(now) = by_key.get(&key(then))
            && !Path::new(&then.path).exists()
        {
            refuse!(
                "{} has the size and time of the input {}, which is gone, so it may be counted twice: rename it back, \
                 or touch it if it is another file",
                now.path,
                then.path
            );
        }
    }
    Ok(())
}

/// Refuses a list with a relative path, which would mean another file to a worker.
pub(crate) async fn check_lists(words: &[String]) -> Result<()> {
    for list in words.iter().filter_map(|word| word.strip_prefix('@')) {
        let lines = lines(list).await.map_err(|error| error.during(format!("cannot read the list {list}")))?;
        let is_whole = |line: &String| ["/", "file:", "s3:", "rucio:"].iter().any(|start| line.starts_with(start));
        if let Some(line) = lines.iter().find(|line| !is_whole(line)) {
            refuse!(
                "the list {list} contains the relative path {line}, which workers cannot resolve: use an \
             absolute path"
            );
        }
    }
    Ok(())
}

pub(crate) type PathCheck = dyn Fn(&Path) -> Result<()> + Send + Sync;

/// Checks the local paths that these words name. A list is read only after its own path has passed.
pub(crate) async fn check_paths(words: &[String], check: &PathCheck) -> Result<()> {
    for word in words {
        let mut locations = vec![word.clone()];
        if let Some(list) = word.strip_prefix('@') {
            check(Path::new(list))?;
            locations = lines(list).await.map_err(|error| error.during(format!("cannot read the list {list}")))?;
        }
        for location in locations {
            if let Location::Path(path) = location.parse()? {
                check(&path)?;
            }
        }
    }
    Ok(())
}

/// A made-up file in each place that is watched. It shows which workers can look there.
pub(crate) fn examples(words: &[String]) -> Vec<Input> {
    words.iter().map(|word| Input::new(format!("{}/x", word.strip_prefix('@').unwrap_or(word)), 0)).collect()
}

/// Refuses outputs that would be found as new inputs, without end.
pub(crate) fn check_apart(words: &[String], targets: &Targets) -> Result<()> {
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::default() };
    for word in words.iter().filter(|word| !word.starts_with('@')) {
        let above = word.rsplit_once('/').filter(|_| word.contains(['*', '?', '['])).map(|(above, _)| above);
        let pattern = above.and_then(|above| glob::Pattern::new(&format!("{above}/*")).ok());
        let is_watched = |folder: &&Location| {
            let is_same = |text: &str| text.parse().is_ok_and(|watched| is_same_folder(&watched, folder));
            let matches = |pattern: &glob::Pattern| pattern.matches_with(&folder.join("x").to_string(), options);
            is_same(word) || above.is_some_and(is_same) || pattern.as_ref().is_some_and(matches)
        };
        let streams = targets.of_streams();
        if let Some(folder) = targets.folders().chain(streams.iter().map(|to| &to.folder)).find(is_watched) {
            refuse!(
                "outputs in {folder} could be mistaken for new input files matching {word}: choose another \
                 directory"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::target::Target;

    #[test]
    fn a_file_that_may_have_been_renamed_is_not_taken_again() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, modified_ms| {
            let mut file = Input::new(directory.path().join(name).to_str().unwrap().to_owned(), 7);
            file.stamp.modified_ms = modified_ms;
            [file]
        };
        let refusal = check_not_renamed(&file("new", 1), &file("old", 1)).unwrap_err().to_string();
        assert!(refusal.contains("counted twice"), "{refusal}");
        check_not_renamed(&file("new", 2), &file("old", 1)).unwrap();
        std::fs::write(directory.path().join("old"), "").unwrap();
        check_not_renamed(&file("new", 1), &file("old", 1)).unwrap();
    }

    #[test]
    fn outputs_stay_out_of_what_is_watched() {
        for (word, output, is_apart) in [
            ("/data/in", "/data/in/{stem}.out", false),
            ("/data/in/*.raw", "/data/in", false),
            ("/data/**/*.raw", "/data/out/new", false),
            ("/data/*/*.raw", "/data/out", false),
            ("s3://b/in/*", "s3://b/in", false),
            ("/data/in", "/data/in/out", true),
            ("/data/in/*.raw", "/data/out", true),
        ] {
            let targets = Targets { output: Target::parse(output, true).ok(), ..Targets::default() };
            assert_eq!(check_apart(&[word.into()], &targets).is_ok(), is_apart, "{word} {output}");
        }
    }
}
