//! The encodings that nodes use below feature level 9, and support for the workers of that time.

pub mod hints;
pub mod kind;
pub mod layout;
pub mod lease;
pub mod remade;
pub mod spanless;
