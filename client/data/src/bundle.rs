//! The files that a task sends along, such as the user's scripts: an archive that each job gets in its own folder.

use crate::error::{IoContext as _, Result, refuse};
use bytes::Bytes;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Maximum size of an archive, bytes. Workers fetch it from the nodes, which are not meant to carry data.
const BYTES_MAX: usize = 256 << 20;
/// The first so many bytes of a build's archive tell it from that of any other build.
pub const STAMP_BYTES: u64 = 64;

type Archive = tar::Builder<GzEncoder<Vec<u8>>>;

/// Packs files and folders, each under its own name. A path without a name, such as `.`, stands for the folder's
/// content without hidden files.
///
/// # Errors
/// If a file cannot be read, or if the archive exceeds 256 MiB.
pub fn pack(paths: &[PathBuf]) -> Result<Bytes> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for path in paths {
        let added = match path.file_name() {
            Some(name) => add(&mut archive, path, Path::new(name)),
            None => add_content(&mut archive, path),
        };
        added.context(|| format!("cannot send {}", path.display()))?;
        if archive.get_ref().get_ref().len() > BYTES_MAX {
            break;
        }
    }
    let packed = archive.into_inner().and_then(GzEncoder::finish).context(|| "cannot pack the files to send")?;
    if packed.len() > BYTES_MAX {
        let most = BYTES_MAX >> 20;
        refuse!("the files to send take more than {most} MiB: send scripts, and put data where the workers see it");
    }
    Ok(packed.into())
}

fn add(archive: &mut Archive, path: &Path, name: &Path) -> io::Result<()> {
    match fs::metadata(path)?.is_dir() {
        true => archive.append_dir_all(name, path),
        false => archive.append_path_with_name(path, name),
    }
}

fn add_content(archive: &mut Archive, folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            add(archive, &entry.path(), Path::new(&entry.file_name()))?;
        }
    }
    Ok(())
}

/// Packs all that a build has left in its folder, also hidden files. Links stay links.
///
/// # Errors
/// If a file cannot be read, or if the archive exceeds 256 MiB.
pub fn pack_build(folder: &Path, attempt: u32) -> Result<Bytes> {
    let stamp = format!("{attempt} {}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
    let packed = GzBuilder::new().comment(stamp).write(Bounded(Vec::new()), Compression::default());
    let mut archive = tar::Builder::new(packed);
    archive.follow_symlinks(false);
    match archive.append_dir_all(".", folder).and_then(|()| archive.into_inner()?.finish()) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            let most = BYTES_MAX >> 20;
            refuse!("the build has left more than {most} MiB, packed: let it delete what the jobs do not need")
        }
        packed => Ok(packed.context(|| "cannot pack what the build has left")?.0.into()),
    }
}

/// Memory for an archive, so that a build of any size cannot take all of the worker's.
struct Bounded(Vec<u8>);

impl io::Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > BYTES_MAX {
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
        assert!(pack(&[at("none")]).unwrap_err().to_string().contains("none"));
    }
}
