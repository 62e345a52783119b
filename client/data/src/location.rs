//! Where files are: in folders that submitters and workers see, in buckets of an S3 server, or in datasets of Rucio.

use crate::error::{Error, IoContext as _, Result, refuse};
use crate::stamp::{self, Stamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::Metadata;
use std::path::{PathBuf, absolute};
use std::str::FromStr;

const S3: &str = "s3://";
const RUCIO: &str = "rucio:";

/// A file, or a folder, pattern or dataset of files. Its text form is what tasks store and users type.
///
/// ```
/// use moso_data::Location;
///
/// assert_eq!("file:/data/run7".parse::<Location>()?, Location::Path("/data/run7".into()));
/// assert_eq!("s3://bucket/run7".parse::<Location>()?.join("a.root").to_string(), "s3://bucket/run7/a.root");
/// # Ok::<(), moso_data::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub enum Location {
    /// An absolute path, written as it is or as `file:/data/run7`. Parsing makes a relative path absolute.
    Path(PathBuf),
    /// `s3://BUCKET/KEY`.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// An object's key, a prefix or a pattern.
        key: String,
    },
    /// `rucio:SCOPE:NAME`.
    Rucio {
        /// The scope, within which names are unique.
        scope: String,
        /// The name of a file, dataset or container.
        name: String,
    },
}

impl Location {
    /// The file with this name in a folder. A file of a Rucio dataset is named within the dataset's scope.
    pub fn join(&self, name: &str) -> Location {
        match self {
            Location::Path(folder) => Location::Path(folder.join(name)),
            Location::S3 { bucket, key } => {
                let parts: Vec<&str> = key.split('/').chain([name]).filter(|part| !part.is_empty()).collect();
                Location::S3 { bucket: bucket.clone(), key: parts.join("/") }
            }
            Location::Rucio { scope, .. } => Location::Rucio { scope: scope.clone(), name: name.to_owned() },
        }
    }
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Location> {
        if let Some(rest) = text.strip_prefix(S3) {
            return match rest.split_once('/').unwrap_or((rest, "")) {
                ("", _) => refuse!("{text}: expected s3://BUCKET/KEY"),
                (bucket, key) => Ok(Location::S3 { bucket: bucket.into(), key: key.into() }),
            };
        }
        if let Some(rest) = text.strip_prefix(RUCIO) {
            return match rest.split_once(':') {
                None | Some(("", _) | (_, "")) => refuse!("{text}: expected rucio:SCOPE:NAME"),
                Some((scope, name)) => Ok(Location::Rucio { scope: scope.into(), name: name.into() }),
            };
        }
        let path = match text.split_once(':') {
            Some(("file", path)) => path.strip_prefix("//").unwrap_or(path),
            Some((scheme, _)) if scheme.len() > 1 && scheme.chars().all(|c| c.is_ascii_alphanumeric()) => {
                refuse!("{text}: unsupported scheme {scheme}; use file:/DIR, s3://BUCKET/KEY or rucio:SCOPE:NAME")
            }
            _ => text,
        };
        if text.is_empty() {
            refuse!("an input or output path is empty: check for an unset shell variable");
        }
        if text.starts_with("file:") && !path.starts_with('/') {
            refuse!("{text}: expected an absolute path, such as file:/data/run7");
        }
        // Quotes around a pattern keep the shell from doing this.
        let home = path.strip_prefix("~/").zip(std::env::home_dir()).filter(|_| !std::path::Path::new("~").exists());
        match absolute(home.map_or_else(|| path.into(), |(rest, home)| home.join(rest)))
            .context(|| format!("cannot convert {path} to an absolute path"))?
        {
            path if path.to_str().is_none() => refuse!("the path {path:?} is not UTF-8: rename it"),
            path => Ok(Location::Path(path)),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Path(path) => path.display().fmt(f),
            Location::S3 { bucket, key } if key.is_empty() => write!(f, "{S3}{bucket}"),
            Location::S3 { bucket, key } => write!(f, "{S3}{bucket}/{key}"),
            Location::Rucio { scope, name } => write!(f, "{RUCIO}{scope}:{name}"),
        }
    }
}

impl TryFrom<String> for Location {
    type Error = Error;

    fn try_from(text: String) -> Result<Location> {
        text.parse()
    }
}

impl From<Location> for String {
    fn from(location: Location) -> String {
        location.to_string()
    }
}

/// A file that a job reads. It is serialized as a pair.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, u64)", into = "(String, u64)")]
#[non_exhaustive]
pub struct Input {
    /// The text form of its [`Location`], which takes less memory in a list of millions.
    pub path: String,
    /// Its size when the task was submitted.
    pub bytes: u64,
    /// Its events, if a list has named them. They are not stored.
    pub(crate) events: Option<u64>,
    pub(crate) stamp: Stamp,
    /// No job gets files of two samples. The number is not stored.
    pub(crate) sample: u32,
}

impl Input {
    /// A file with this absolute path, or at this location in its text form.
    pub fn new(path: impl Into<String>, bytes: u64) -> Input {
        Input { path: path.into(), bytes, events: None, stamp: Stamp::default(), sample: 0 }
    }

    pub(crate) fn is_in_rucio(&self) -> bool {
        self.path.starts_with(RUCIO)
    }

    /// An object in a bucket, as it is in this version.
    pub(crate) fn of_version(path: impl Into<String>, bytes: u64, version: u64) -> Input {
        Input { stamp: Stamp { identity: version, ..Stamp::default() }, ..Input::new(path, bytes) }
    }

    /// The file as it is now.
    pub(crate) fn renewed(&self, now: &Metadata) -> Input {
        Input { bytes: now.len(), stamp: Stamp::of(now), ..self.clone() }
    }

    /// Whether the file has been written since it was listed, if this is what the file system says of it now.
    pub fn was_written(&self, now: &Metadata) -> bool {
        self.stamp.differs_from(Stamp::of(now))
    }

    /// Whether size, time or version differ from those of another look at the file.
    pub(crate) fn differs_from(&self, other: &Input) -> bool {
        let is_replaced = !self.is_path() && stamp::are_other_versions(self.stamp.identity, other.stamp.identity);
        self.bytes != other.bytes || self.stamp.differs_from(other.stamp) || is_replaced
    }

    /// Whether the file is in a folder, and not at a server.
    pub fn is_path(&self) -> bool {
        self.path.starts_with('/')
    }

    /// The file's own name, without its folder or scope.
    pub fn name(&self) -> &str {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        if self.path.starts_with(RUCIO) { name.rsplit(':').next().unwrap_or_default() } else { name }
    }

    /// The file's name without its last extension.
    pub fn stem(&self) -> &str {
        let name = self.name();
        name.rsplit_once('.').map_or(name, |(stem, _)| stem)
    }
}

impl From<(String, u64)> for Input {
    fn from((path, bytes): (String, u64)) -> Self {
        Input::new(path, bytes)
    }
}

impl From<Input> for (String, u64) {
    fn from(input: Input) -> Self {
        (input.path, input.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_written_in_several_ways() {
        let parsed = |text: &str| text.parse::<Location>().map(String::from);
        for (text, stored) in [
            ("file:/data/run7", "/data/run7"),
            ("file:///data/run7", "/data/run7"),
            ("/data/x:y", "/data/x:y"),
            ("s3://bucket/run7/*.root", "s3://bucket/run7/*.root"),
            ("s3://bucket", "s3://bucket"),
            ("rucio:user.me:run7", "rucio:user.me:run7"),
        ] {
            assert_eq!(parsed(text).unwrap(), stored);
        }
        assert!(parsed("run7").unwrap().ends_with("/run7"));
        for (text, why) in [
            ("gsiftp://x", "unsupported scheme gsiftp"),
            ("file:run7", "absolute path"),
            ("s3://", "BUCKET"),
            ("rucio:x", "SCOPE"),
            ("rucio::x", "SCOPE"),
            ("", "path"),
        ] {
            assert!(parsed(text).unwrap_err().to_string().contains(why), "{text}");
        }
    }

    #[test]
    fn a_file_has_the_same_name_wherever_it_is() {
        for path in ["/d/a.tar.gz", "s3://b/d/a.tar.gz", "rucio:me:a.tar.gz"] {
            let input = Input::new(path, 0);
            assert_eq!((input.name(), input.stem()), ("a.tar.gz", "a.tar"));
        }
    }
}
