//! The files that a task brings along, such as the user's scripts: a packed archive, which each job gets in its own folder.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Bytes of an archive. Workers fetch it from the nodes, which have better things to do than to carry data.
const BYTES_MAX: usize = 256 << 20;

/// Packs files and folders, each under its own name. A path without a name, such as `.`, stands for what the folder has, but
/// for hidden files.
pub fn pack(paths: &[PathBuf]) -> Result<Bytes> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for path in paths {
        let cannot = || format!("cannot send {}", path.display());
        match path.file_name() {
            Some(name) => add(&mut archive, path, Path::new(name)).with_context(cannot)?,
            None => {
                for entry in fs::read_dir(path).with_context(cannot)? {
                    let entry = entry.with_context(cannot)?;
                    if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                        add(&mut archive, &entry.path(), Path::new(&entry.file_name())).with_context(cannot)?;
                    }
                }
            }
        }
        if archive.get_ref().get_ref().len() > BYTES_MAX {
            break;
        }
    }
    let packed = archive.into_inner()?.finish()?;
    if packed.len() > BYTES_MAX {
        let most = BYTES_MAX >> 20;
        bail!("the files to send take more than {most} MiB: send scripts, and put data where the workers see it");
    }
    Ok(packed.into())
}

fn add(archive: &mut tar::Builder<GzEncoder<Vec<u8>>>, path: &Path, name: &Path) -> Result<()> {
    match fs::metadata(path)?.is_dir() {
        true => archive.append_dir_all(name, path)?,
        false => archive.append_path_with_name(path, name)?,
    }
    Ok(())
}

/// Unpacks an archive into a folder.
pub fn unpack(archive: &Path, folder: &Path) -> Result<()> {
    tar::Archive::new(GzDecoder::new(File::open(archive)?)).unpack(folder).context("cannot unpack the task's files")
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
        assert!(format!("{:#}", pack(&[at("none")]).unwrap_err()).contains("none"));
    }
}
