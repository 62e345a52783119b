//! Fingerprints of certificates.

use std::fmt;
use std::str::FromStr;

/// The SHA-256 digest of a certificate (DER), written as by `openssl x509 -noout -fingerprint -sha256`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// The fingerprint of a certificate in DER.
    pub fn of(certificate: &[u8]) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, certificate);
        Fingerprint(digest.as_ref().try_into().expect("a digest has 32 bytes"))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02X}")).join(":"))
    }
}

/// Accepts either letter case, with or without colons, also after `sha256:` or the words that openssl prints.
impl FromStr for Fingerprint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.rsplit('=').next().unwrap_or_default().trim().to_ascii_lowercase();
        let digits = text.trim_start_matches("sha256:").chars().filter(|c| *c != ':' && !c.is_whitespace());
        let digits: Option<Vec<u32>> = digits.map(|digit| digit.to_digit(16)).collect();
        let bytes = digits
            .filter(|digits| digits.len() == 64)
            .map(|digits| std::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8));
        bytes.map(Fingerprint).ok_or_else(|| {
            "expected 64 hexadecimal digits, as printed by `openssl x509 -in ca.pem -noout -fingerprint \
             -sha256`"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_read_as_people_paste_it() {
        let print = Fingerprint::of(b"abc");
        let text = print.to_string();
        assert!(text.starts_with("BA:78:16:BF:8F:01") && text.len() == 95, "{text}");
        let bare = text.replace(':', "").to_lowercase();
        for pasted in [&text, &bare, &format!("sha256 Fingerprint={text}\r\n"), &format!("SHA256:{bare}")] {
            assert_eq!(pasted.parse(), Ok(print), "{pasted}");
        }
        for wrong in ["", &text[..59], &format!("{text}:00"), &text.replace('A', "ä")] {
            assert!(wrong.parse::<Fingerprint>().is_err(), "{wrong}");
        }
    }
}
