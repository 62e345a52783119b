//! The files that a task sends along, such as the user's scripts: an archive that each job gets in its own folder.

mod again;
pub mod kept;

pub(crate) use again::repack;

use crate::error::{IoContext as _, Result, refuse};
use crate::links;
use bytes::Bytes;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Maximum size of an archive, bytes. Workers fetch it from the nodes, which are not meant to carry data.
pub(crate) const BYTES_MAX: usize = 256 << 20;
/// The first so many bytes of a build's archive tell it from that of any other build.
pub const STAMP_BYTES: u64 = 64;
/// Maximum size of an archive's comment, bytes. Decoders refuse one of 64 KiB.
const COMMENT_BYTES_MAX: usize = 60_000;

type Origins = BTreeMap<PathBuf, PathBuf>;
type Archive = tar::Builder<GzEncoder<Vec<u8>>>;

/// Packs files and folders, each under its own name. One in a subfolder is also found under the path by which it is
/// given, and only there if its name is taken. A path without a name, such as `.`, stands for the folder's content
/// without hidden files.
///
/// # Errors
/// If a file cannot be read, if two files would have the same place, or if the archive exceeds 256 MiB.
pub fn pack(paths: &[PathBuf]) -> Result<Bytes> {
    let entries = layout(paths)?;
    finish(begin(&origins(&entries)), entries)
}

/// Where the files and folders at these places come from.
fn origins(entries: &BTreeMap<PathBuf, Entry>) -> Origins {
    let real = entries.iter().filter(|(_, entry)| !entry.is_link);
    real.filter_map(|(place, entry)| Some((place.clone(), entry.path.canonicalize().ok()?))).collect()
}

/// An empty archive. The origins are its comment, which workers do not read.
fn begin(origins: &Origins) -> Archive {
    let comment = serde_json::to_vec(origins).ok().filter(|comment| comment.len() <= COMMENT_BYTES_MAX);
    tar::Builder::new(GzBuilder::new().comment(comment.unwrap_or_default()).write(Vec::new(), Compression::default()))
}

fn finish(mut archive: Archive, entries: BTreeMap<PathBuf, Entry>) -> Result<Bytes> {
    for (place, entry) in entries {
        add(&mut archive, &place, &entry).context(|| format!("cannot send {}", entry.path.display()))?;
        if archive.get_ref().get_ref().len() > BYTES_MAX {
            break;
        }
    }
    let packed = archive.into_inner().and_then(GzEncoder::finish).context(|| "cannot pack the files to send")?;
    if packed.len() > BYTES_MAX {
        let most = BYTES_MAX >> 20;
        refuse!("the files to send exceed {most} MiB: send only scripts, and put data where the workers can read it");
    }
    Ok(packed.into())
}

/// What the job's folder has at some place.
struct Entry {
    path: PathBuf,
    /// It is a link to the same file under its own name.
    is_link: bool,
}

/// The entries by their places in the job's folder.
fn layout(paths: &[PathBuf]) -> Result<BTreeMap<PathBuf, Entry>> {
    let (mut named, mut places) = (Vec::new(), BTreeMap::<PathBuf, Entry>::new());
    for path in paths {
        let failed = || format!("cannot send {}", path.display());
        let real = path.canonicalize().context(failed)?;
        match path.file_name() {
            Some(name) => named.push((PathBuf::from(name), inside(path), path.clone(), real)),
            None => named.extend(content(path).context(failed)?.into_iter().map(|name| {
                (
                    name.clone(),
                    Some(name.clone()),
                    path.join(&name),
                    real.join(&name).canonicalize().unwrap_or_default(),
                )
            })),
        }
    }
    // A folder comes before what is in it.
    named.sort_by_key(|(_, given, ..)| given.as_ref().map_or(0, |given| given.components().count()));
    for (name, given, path, real) in &named {
        let has_name = named.iter().all(|(other, _, _, file)| other != name || file == real);
        for (place, is_link) in [(has_name.then_some(name), false), (given.as_ref(), has_name)] {
            let Some(place) = place else { continue };
            let above = places.iter().find_map(|(above, entry)| Some((entry, place.strip_prefix(above).ok()?)));
            match above.map(|(entry, rest)| {
                (entry, entry.path.join(rest).components().collect::<PathBuf>().canonicalize().ok())
            }) {
                None => drop(places.insert(place.clone(), Entry { path: path.clone(), is_link })),
                Some((_, file)) if file.as_ref() == Some(real) || is_link => {}
                Some((other, _)) => {
                    refuse!(
                        "{} and {} would both be sent under the name {}: rename one of them",
                        other.path.display(),
                        path.display(),
                        place.display()
                    )
                }
            }
        }
        if !has_name && given.is_none() {
            refuse!("{} has the same name as another file being sent: send their directories instead", path.display());
        }
    }
    Ok(places)
}

/// Where a file is in the job's folder. `None`: it is not among these paths that are sent.
pub(crate) fn place_of(paths: &[PathBuf], file: &Path) -> Option<PathBuf> {
    let real = file.canonicalize().ok()?;
    let below =
        |(place, origin): (PathBuf, PathBuf)| Some(place.join(real.strip_prefix(origin).ok()?).components().collect());
    origins(&layout(paths).ok()?).into_iter().find_map(below)
}

/// A path that stays within the working folder, without `./`.
fn inside(path: &Path) -> Option<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
}

/// The names in a folder that are not hidden.
fn content(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let names =
        fs::read_dir(folder)?.map(|entry| Ok(PathBuf::from(entry?.file_name()))).collect::<io::Result<Vec<_>>>()?;
    let (hidden, names): (Vec<_>, _) = names.into_iter().partition(|name| name.to_string_lossy().starts_with('.'));
    let hidden: Vec<_> = hidden
        .iter()
        .map(|name| name.to_string_lossy())
        .filter(|name| !name.starts_with(".git") && !name.starts_with(".moso"))
        .collect();
    if !hidden.is_empty() {
        tracing::warn!("hidden files are sent only if specified explicitly: {}", hidden.join(", "));
    }
    Ok(names)
}

fn add(archive: &mut Archive, place: &Path, Entry { path, is_link }: &Entry) -> io::Result<()> {
    if *is_link {
        let up = "../".repeat(place.components().count() - 1);
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        return archive.append_link(&mut header, place, Path::new(&up).join(place.file_name().unwrap_or_default()));
    }
    match fs::metadata(path).map_err(|error| unreadable_in(path).unwrap_or(error))?.is_dir() {
        true => archive.append_dir_all(place, path).map_err(|error| match error.raw_os_error() {
            Some(code) if code == rustix::io::Errno::LOOP.raw_os_error() => {
                io::Error::other("it contains a symlink to a parent directory: delete the link")
            }
            _ => unreadable_in(path).unwrap_or(error),
        }),
        false => archive.append_path_with_name(path, place),
    }
}

/// Finds the file that could not be packed, because the archive's errors do not name it.
fn unreadable_in(path: &Path) -> Option<io::Error> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()));
    match fs::metadata(path) {
        Err(_) if path.is_symlink() => {
            Some(io::Error::other(format!("{} is a broken symlink: fix or delete it", path.display())))
        }
        Err(error) => Some(named(error)),
        Ok(found) if found.is_dir() => match fs::read_dir(path) {
            Ok(entries) => entries.flatten().find_map(|entry| unreadable_in(&entry.path())),
            Err(error) => Some(named(error)),
        },
        Ok(found) if found.is_file() => File::open(path).err().map(named),
        Ok(_) => None,
    }
}

/// Packs all that a build has left in its folder, also hidden files. Links stay links.
///
/// # Errors
/// If a file cannot be read, or if the archive exceeds 256 MiB.
pub fn pack_build(folder: &Path, attempt: u32) -> Result<Bytes> {
    let stamp = format!("{attempt} {}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
    let packed = GzBuilder::new().comment(stamp).write(Bounded(Vec::new(), BYTES_MAX), Compression::default());
    let mut archive = tar::Builder::new(packed);
    archive.follow_symlinks(false);
    // Each job unpacks the folder somewhere else.
    match links::make_movable(folder, &[])
        .and_then(|()| archive.append_dir_all(".", folder))
        .and_then(|()| archive.into_inner()?.finish())
    {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            let most = BYTES_MAX >> 20;
            refuse!(
                "the build output is more than {most} MiB when packed: make the build delete files that the \
                 jobs do not need"
            )
        }
        packed => Ok(packed.context(|| "cannot pack the build output")?.0.into()),
    }
}

/// Memory for an archive and its maximum size, so that a job's files cannot take all of the worker's.
struct Bounded(Vec<u8>, usize);

impl io::Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > self.1 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Unpacks an archive into a folder.
///
/// # Errors
/// If the archive is damaged, or the folder cannot be written.
pub fn unpack(archive: &Path, folder: &Path) -> Result<()> {
    let unpacked = File::open(archive).and_then(|file| tar::Archive::new(GzDecoder::new(file)).unpack(folder));
    unpacked.context(|| "cannot unpack the task's files")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_arrives_whole_and_differs_from_the_one_before() {
        let [built, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(built.path().join(".hidden"), "made").unwrap();
        std::os::unix::fs::symlink("nowhere", built.path().join("link")).unwrap();
        let [first, second] = [1, 2].map(|attempt| pack_build(built.path(), attempt).unwrap());
        assert_ne!(first[..STAMP_BYTES as usize], second[..STAMP_BYTES as usize]);
        fs::write(built.path().join("archive"), first).unwrap();
        unpack(&built.path().join("archive"), to.path()).unwrap();
        assert_eq!(fs::read_to_string(to.path().join(".hidden")).unwrap(), "made");
        assert!(to.path().join("link").is_symlink());
    }

    #[test]
    fn files_and_folders_arrive_under_their_names() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::create_dir_all(at("src/tools")).unwrap();
        fs::create_dir(at("src/.git")).unwrap();
        fs::write(at("src/fit.py"), "fit").unwrap();
        fs::write(at("src/tools/a b.py"), "tool").unwrap();
        for (path, found) in
            [(at("src/tools/.."), "tools/a b.py"), (at("src"), "src/fit.py"), (at("src/fit.py"), "fit.py")]
        {
            let to = tempfile::tempdir().unwrap();
            fs::write(at("archive"), pack(std::slice::from_ref(&path)).unwrap()).unwrap();
            unpack(&at("archive"), to.path()).unwrap();
            assert!(to.path().join(found).exists(), "{path:?}");
            assert!(!to.path().join(".git").exists());
        }
        fs::write(at("fit.py"), "other").unwrap();
        assert!(pack(&[at("fit.py"), at("src/fit.py")]).unwrap_err().to_string().contains("the same name"));
        assert!(pack(&[at("none")]).unwrap_err().to_string().contains("none"));
        std::os::unix::fs::symlink("nowhere", at("src/tools/old.so")).unwrap();
        assert!(pack(&[at("src")]).unwrap_err().to_string().contains("tools/old.so is a broken symlink"));
    }
}
