//! The files that a task sends along, such as the user's scripts: an archive that each job gets in its own folder.

use crate::error::{IoContext as _, Result, refuse};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Maximum size of an archive, bytes. Workers fetch it from the nodes, which are not meant to carry data.
const BYTES_MAX: usize = 256 << 20;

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
