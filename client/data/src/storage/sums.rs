//! Sizes and checksums of files and of their copies.

use crate::error::{Error, IoContext as _, Result, blocking};
use md5::{Digest as _, Md5};
use simd_adler32::Adler32;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::Path;

/// Bytes that are read at a time. They stay in the processor's cache until they are summed.
const BUFFER_BYTES: usize = 256 << 10;

/// What is known of a file's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sums {
    pub bytes: Option<u64>,
    pub adler32: Option<u32>,
    pub md5: Option<[u8; 16]>,
}

impl Sums {
    /// From checksums in hexadecimal. What has another form is unknown.
    pub fn parse(bytes: Option<u64>, adler32: Option<&str>, md5: Option<&str>) -> Sums {
        let md5 = md5.filter(|md5| md5.len() == 32).and_then(|md5| u128::from_str_radix(md5, 16).ok());
        let adler32 = adler32.and_then(|sum| u32::from_str_radix(sum.trim(), 16).ok());
        Sums { bytes, adler32, md5: md5.map(u128::to_be_bytes) }
    }

    /// Those of a file, or of a part of it. MD5 takes twenty times as long as Adler-32.
    pub async fn of(path: &Path, part: Range<u64>, with_md5: bool) -> Result<Sums> {
        let path = path.to_owned();
        let sum = move |path: &Path| {
            let (mut file, mut summer) = (File::open(path)?, Summer::new(with_md5));
            file.seek(SeekFrom::Start(part.start))?;
            summer.read(&mut file.take(part.end - part.start), |_| Ok(())).map(|()| summer.sums())
        };
        blocking(move || sum(&path).context(|| format!("cannot read {}", path.display()))).await
    }

    /// Whether only MD5 can check a copy.
    pub fn needs_md5(&self) -> bool {
        self.adler32.is_none() && self.md5.is_some()
    }

    /// Fails unless the copy at `place` agrees in all that is known of both.
    pub fn check(&self, copy: &Sums, place: &str) -> Result<()> {
        let hex = |md5| format!("{:032x}", u128::from_be_bytes(md5));
        let text = match (self.bytes.zip(copy.bytes), self.adler32.zip(copy.adler32), self.md5.zip(copy.md5)) {
            (Some((all, has)), ..) if all != has => format!("wrong size: {place} is {has} bytes, expected {all}"),
            (_, Some((own, has)), _) if own != has => {
                format!("{place} has the checksum {has:08x} instead of {own:08x}")
            }
            (.., Some((own, has))) if own != has => {
                format!("{place} has the MD5 checksum {} instead of {}", hex(has), hex(own))
            }
            _ => return Ok(()),
        };
        Err(Error::Corrupt(text))
    }
}

/// Sums bytes as they pass.
pub struct Summer {
    pub bytes: u64,
    adler32: Adler32,
    md5: Option<Md5>,
}

impl Summer {
    pub fn new(with_md5: bool) -> Summer {
        Summer { bytes: 0, adler32: Adler32::new(), md5: with_md5.then(Md5::new) }
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.adler32.write(bytes);
        self.md5.iter_mut().for_each(|md5| md5.update(bytes));
    }

    /// Sums all that can be read, and hands it on.
    pub fn read(&mut self, from: &mut impl io::Read, mut to: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let read @ 1.. = from.read(&mut buffer)? {
            self.add(&buffer[..read]);
            to(&buffer[..read])?;
        }
        Ok(())
    }

    pub fn sums(&self) -> Sums {
        let md5 = self.md5.clone().map(|md5| md5.finalize().into());
        Sums { bytes: Some(self.bytes), adler32: Some(self.adler32.finish()), md5 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn checksums_are_as_rucio_and_s3_write_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "..Wikipedia..").unwrap();
        let known = Sums::parse(Some(9), Some("11E60398"), Some("9c677286866aad38f8e9b660f5411814"));
        assert_eq!(Sums::of(file.path(), 2..11, true).await.unwrap(), known);
        assert_eq!(Sums::parse(None, Some("x"), Some("9c677286866aad38f8e9b660f5411814-2")), Sums::default());
        assert!(known.check(&Sums::default(), "x").is_ok());
        assert!(known.check(&Sums::of(file.path(), 1..10, false).await.unwrap(), "x").is_err());
    }
}
