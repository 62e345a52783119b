//! Fingerprints of submissions.

use moso_queue::records::command::Submit;

/// Encodes the command with a fingerprint of its content. The fingerprint lets a shard distinguish a repeated
/// submission from a different one with the same id.
pub fn encode(submit: &Submit) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512 + submit.jobs.iter().map(|j| j.body.len() + 16).sum::<usize>());
    moso_queue::records::command::encode_submit(submit, &mut bytes);
    let content = content(&bytes);
    moso_queue::records::command::set_content(&mut bytes, content);
    bytes
}

pub fn content(bytes: &[u8]) -> u64 {
    u64::from(moso_store::crc::of(bytes)) << 32 | bytes.len() as u64 & 0xffff_ffff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprint_depends_on_the_content() {
        let mut one = Submit { jobs: vec![Default::default()], ..Submit::default() };
        let first = encode(&one);
        assert_eq!(first, encode(&one));
        one.jobs[0].body = bytes::Bytes::from_static(b"x");
        assert_ne!(first[17..25], encode(&one)[17..25]);
    }
}
