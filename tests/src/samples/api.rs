//! Messages of the API. They have no version: fields are only ever added.

use super::{Value, unknown};
use moso_proto::v1;

type Read = fn(&[u8]) -> Result<Value, String>;

fn read_as<M: prost::Message + Default + std::fmt::Debug>(bytes: &[u8]) -> Result<Value, String> {
    let message = M::decode(bytes).map_err(|error| error.to_string())?;
    Ok(Value::new(&message, message.encode_to_vec()))
}

macro_rules! messages {
    ($($name:ident)*) => {
        /// The messages that are sent by themselves, not as a part of others, by their names in the `.proto` files.
        pub const MESSAGES: &[(&str, Read)] = &[$((stringify!($name), read_as::<v1::$name>)),*];
    };
}

messages! {
    SubmitRequest SubmitReply SubmitFrame SubmitAnswers JobRequest TaskRequest ListRequest JobView JobList TaskView TaskList
    Explanation ActRequest ActReply ExtendRequest WorkerFrame NodeFrame ObjectKey Object
    ObjectList PutObjectRequest AuditRequest AuditList ClusterRequest ClusterReply CountRequest CountReply
    WorkersRequest WorkerList NotifyRequest NotifyReply EndedRequest EndedList FileBytes FileView FileList
    KeepRequest FilePart BackupRequest BackupPart
}

pub(super) fn read(what: &str, bytes: &[u8]) -> Result<Value, String> {
    let message = MESSAGES.iter().find(|(name, _)| *name == what);
    message.map_or_else(|| Err(unknown(what)), |(_, read)| read(bytes))
}
