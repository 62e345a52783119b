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

/// Like [`encode`], for a submission that names no wait between attempts. The default is not part of the fingerprint, so
/// a repeat is recognised whichever version accepted the submission.
pub fn encode_with_default_backoff(submit: &mut Submit) -> Vec<u8> {
    let wait_ms = std::mem::take(&mut submit.retry.backoff_initial_ms);
    let mut bytes = encode(submit);
    moso_queue::records::command::set_backoff(&mut bytes, submit, wait_ms);
    submit.retry.backoff_initial_ms = wait_ms;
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

    #[test]
    fn the_default_backoff_is_in_the_command_but_not_in_its_fingerprint() {
        let mut submit = Submit { name: "fit".into(), array: 2, ..Submit::default() };
        submit.class.owner = "ann".into();
        let without = encode(&submit);
        submit.retry.backoff_initial_ms = 1_000;
        let (defaulted, named) = (encode_with_default_backoff(&mut submit), encode(&submit));
        assert_eq!((&defaulted[..25], &defaulted[25..]), (&without[..25], &named[25..]));
    }
}
