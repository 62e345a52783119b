//! gRPC server reflection, which lets tools such as grpcurl call a node without the `.proto` files.

use moso_base::limits::CALL_HEAD_BYTES;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic_reflection::server::{Builder, v1, v1alpha};

const VALID: &str = "the descriptors were generated during the build";

fn builder() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(moso_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

pub fn v1() -> v1::ServerReflectionServer<impl v1::ServerReflection> {
    builder().build_v1().expect(VALID).max_decoding_message_size(CALL_HEAD_BYTES as usize)
}

/// The earlier version of the protocol, which many clients still use.
pub fn v1alpha() -> v1alpha::ServerReflectionServer<impl v1alpha::ServerReflection> {
    builder().build_v1alpha().expect(VALID).max_decoding_message_size(CALL_HEAD_BYTES as usize)
}

/// The full names of moso's services, such as `moso.v1.Jobs`.
pub(super) fn service_names() -> Vec<String> {
    let mut names = Vec::new();
    for file in FileDescriptorSet::decode(moso_proto::FILE_DESCRIPTOR_SET).expect(VALID).file {
        names.extend(file.service.iter().map(|service| format!("{}.{}", file.package(), service.name())));
    }
    names
}
