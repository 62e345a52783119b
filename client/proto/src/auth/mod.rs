//! Identities, and the rights that credentials grant.

pub mod grant;
pub mod secret;
