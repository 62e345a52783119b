//! How messages are decoded and written to connections.

#[cfg(feature = "server")]
pub mod admission;
#[cfg(any(feature = "client", feature = "server"))]
pub mod codec;
#[cfg(any(feature = "client", feature = "server"))]
pub mod corked;
#[cfg(any(feature = "client", feature = "server"))]
pub mod direct;
#[cfg(feature = "messages")]
pub mod shape;
