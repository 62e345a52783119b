//! Bodies that follow from a submission's id and the job's position, so that a worker can check every byte.

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// The position of a body that all jobs of an array share.
pub const SHARED: u32 = u32::MAX;
const BYTES_MAX: usize = 512;

/// The id, followed by a random number of random bytes.
pub fn make(id: [u8; 16], position: u32) -> Vec<u8> {
    let mut seed = [0; 32];
    seed[..16].copy_from_slice(&id);
    seed[16..20].copy_from_slice(&position.to_le_bytes());
    let (mut rng, mut body) = (StdRng::from_seed(seed), id.to_vec());
    body.resize(id.len() + rng.random_range(0..=BYTES_MAX), 0);
    rng.fill_bytes(&mut body[id.len()..]);
    body
}

/// The id in a body, if the body is exactly what [`make`] returns for it.
pub fn verified(body: &[u8], position: u32) -> Option<[u8; 16]> {
    let id = *body.first_chunk::<16>()?;
    (make(id, position) == body).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_truncated_or_misplaced_body_is_detected() {
        let mut body = make([7; 16], 3);
        assert_eq!(verified(&body, 3), Some([7; 16]));
        assert_eq!(verified(&body, 4), None);
        assert_eq!(verified(&body[..body.len() - 1], 3), None);
        *body.last_mut().unwrap() ^= 1;
        assert_eq!(verified(&body, 3), None);
    }
}
