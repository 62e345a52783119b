//! Keeps the links in a folder leading to the same files once its content has been moved.

use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// Makes links that stay within a folder relative, and those that leave it absolute. A link to a file in one of the
/// `temporary` folders, which are about to be deleted, becomes a copy.
///
/// # Errors
/// If a link leads to a folder in these, or the folder cannot be changed.
pub fn make_movable(folder: &Path, temporary: &[PathBuf]) -> io::Result<()> {
    let mut next = vec![folder.to_owned()];
    while let Some(inner) = next.pop() {
        for entry in fs::read_dir(inner)?.collect::<io::Result<Vec<_>>>()? {
            match entry.file_type()? {
                kind if kind.is_dir() => next.push(entry.path()),
                kind if kind.is_symlink() => mend(&entry.path(), &folder.canonicalize()?, temporary)?,
                _ => {}
            }
        }
    }
    Ok(())
}

fn mend(link: &Path, folder: &Path, temporary: &[PathBuf]) -> io::Result<()> {
    let (old, above) = (link.read_link()?, link.parent().unwrap_or(link).canonicalize()?);
    // The last name is not followed: Python finds its environment by the link to it.
    let named = above.join(&old);
    let target = match (named.parent().map(Path::canonicalize), named.file_name()) {
        (Some(Ok(parent)), Some(name)) if old.components().next_back() != Some(Component::ParentDir) => {
            parent.join(name)
        }
        _ => match named.canonicalize() {
            Ok(target) => target,
            Err(_) => return Ok(()),
        },
    };
    let is_lost = |path: &Path| {
        !path.starts_with(folder)
            && temporary.iter().filter_map(|own| own.canonicalize().ok()).any(|own| path.starts_with(own))
    };
    let new = match target.strip_prefix(folder) {
        Ok(inner) => {
            above.strip_prefix(folder).unwrap_or(&above).iter().map(|_| "..").collect::<PathBuf>().join(".").join(inner)
        }
        Err(_) if is_lost(&target) && target.is_file() => {
            return fs::remove_file(link).and_then(|()| fs::copy(target, link)).map(drop);
        }
        Err(_) if is_lost(&target) => {
            let text = format!(
                "{} is a link to {}, which is deleted when the job ends: copy the file instead of linking to it",
                link.display(),
                old.display()
            );
            return Err(io::Error::other(text));
        }
        Err(_) if old.is_absolute() => return Ok(()),
        Err(_) => target,
    };
    let depth = above.strip_prefix(folder).map_or(0, |inner| inner.iter().count());
    let stays = old.is_relative() && old.components().filter(|part| *part == Component::ParentDir).count() <= depth;
    if stays && new.is_relative() { Ok(()) } else { fs::remove_file(link).and_then(|()| symlink(new, link)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_the_same_content_after_a_move() {
        let tree = tempfile::tempdir().unwrap();
        let at = |name: &str| tree.path().join(name);
        ["a/b/sub", "own"].iter().for_each(|name| fs::create_dir_all(at(name)).unwrap());
        ["a/b/in", "out", "own/copy"].iter().for_each(|name| fs::write(at(name), name).unwrap());
        let links = [
            (at("a/b/in"), "a/b/in"),
            ("../in".into(), "a/b/in"),
            ("../../b/in".into(), "a/b/in"),
            ("../../../out".into(), "out"),
            (at("own/copy"), "own/copy"),
        ];
        links.iter().enumerate().for_each(|(number, (to, _))| symlink(to, at(&format!("a/b/sub/{number}"))).unwrap());
        symlink(".", at("a/b/loop")).unwrap();
        make_movable(&at("a/b"), &[at("own")]).unwrap();
        fs::rename(at("a/b"), at("moved")).unwrap();
        fs::remove_file(at("own/copy")).unwrap();
        for (number, (_, content)) in links.iter().enumerate() {
            assert_eq!(fs::read_to_string(at(&format!("moved/sub/{number}"))).unwrap(), *content);
        }
        symlink(at("own"), at("moved/folder")).unwrap();
        assert!(make_movable(&at("moved"), &[at("own")]).is_err());
    }
}
