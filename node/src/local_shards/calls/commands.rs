//! Calls that carry an encoded command to the leader that proposes it.

use bytes::Bytes;

macro_rules! commands {
    ($($(#[$doc:meta])+ $name:ident,)+) => {$(
        $(#[$doc])+
        #[derive(Clone, Debug)]
        pub struct $name(pub Bytes);

        impl From<Bytes> for $name {
            fn from(command: Bytes) -> Self {
                $name(command)
            }
        }

        impl From<$name> for Bytes {
            fn from(call: $name) -> Self {
                call.0
            }
        }
    )+};
}

commands! {
    /// A `Command` for a shard.
    Propose,
    /// The result of a worker without a session: a `Command::Results` of session 0 with one result.
    ProposeResult,
    /// A `MetaCommand`.
    ProposeMeta,
}

/// Commands for several shards that one node leads. The reply has an outcome for each, in the same order.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct ProposeAll {
    pub commands: Vec<(u16, Bytes)>,
}
