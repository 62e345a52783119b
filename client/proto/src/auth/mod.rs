//! Identities, credentials and the rights that they grant.

#[cfg(feature = "certificates")]
pub mod certificate;
pub mod grant;
pub mod openid;
pub mod secret;
#[cfg(feature = "tokens")]
pub mod token;
