//! Lets `jsonwebtoken` sign and verify with `ring`, which TLS uses too. Its own providers would each add a second
//! cryptography library.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ED25519, EcdsaKeyPair, Ed25519KeyPair,
    RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};

static RING: CryptoProvider = CryptoProvider {
    signer_factory: signer,
    verifier_factory: |algorithm, key| Ok(Box::new(Public(*algorithm, key.clone()))),
    // Only conversions to the library's `Jwk` need these.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Makes `ring` the provider of this process, unless it has one.
pub(super) fn install_provider() {
    let _ = RING.install_default();
}

struct Public(Algorithm, DecodingKey);

impl JwtVerifier for Public {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl Verifier<Vec<u8>> for Public {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        use DecodingKeyKind::{RsaModulusExponent, SecretOrDer};
        let verified = match (self.0, self.1.kind()) {
            (Algorithm::EdDSA, SecretOrDer(key)) => UnparsedPublicKey::new(&ED25519, key).verify(message, signature),
            (Algorithm::ES256, SecretOrDer(key)) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key).verify(message, signature)
            }
            (Algorithm::RS256, RsaModulusExponent { n, e }) => {
                RsaPublicKeyComponents { n, e }.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
            _ => return Err(Error::new()),
        };
        verified.map_err(|_| Error::new())
    }
}

enum Private {
    Ed(Ed25519KeyPair),
    Ec(EcdsaKeyPair),
}

/// Parses a private key (PKCS#8).
pub(super) fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Result<Box<dyn JwtSigner>> {
    let (pkcs8, random) = (key.as_bytes(), SystemRandom::new());
    let pair = match algorithm {
        Algorithm::EdDSA => Ed25519KeyPair::from_pkcs8_maybe_unchecked(pkcs8).map(Private::Ed),
        Algorithm::ES256 => EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8, &random).map(Private::Ec),
        _ => return Err(ErrorKind::UnsupportedAlgorithm.into()),
    };
    Ok(Box::new(pair.map_err(|error| ErrorKind::Provider(error.to_string()))?))
}

impl JwtSigner for Private {
    fn algorithm(&self) -> Algorithm {
        match self {
            Private::Ed(_) => Algorithm::EdDSA,
            Private::Ec(_) => Algorithm::ES256,
        }
    }
}

impl Signer<Vec<u8>> for Private {
    fn try_sign(&self, message: &[u8]) -> std::result::Result<Vec<u8>, Error> {
        let signature = match self {
            Private::Ed(pair) => pair.sign(message),
            Private::Ec(pair) => pair.sign(&SystemRandom::new(), message).map_err(|_| Error::new())?,
        };
        Ok(signature.as_ref().to_vec())
    }
}
