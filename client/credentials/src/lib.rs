//! Makes, checks and reads tokens, and reads an OpenID provider's configuration. The feature `certificates` adds a reader
//! of certificates.

#![warn(missing_docs)]

#[cfg(feature = "certificates")]
pub mod certificate;
pub mod openid;
pub mod token;
