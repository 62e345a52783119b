use super::*;
use crate::model::encoding;
use crate::model::rpc::Call;
use bytes::Bytes;
use moso_proto::v1;

#[test]
fn byte_strings_stay_binary() {
    let bytes = Bytes::from(vec![0xff; 1_000]);
    let job = v1::JobView { output: bytes.clone(), ..Default::default() };
    for encoded in [
        encoding::encode(&Page { items: vec![job], next: None }),
        encoding::encode(&ExtendTask { command: bytes.clone() }),
        encoding::encode(&moso_migrate::UploadPart { size: 1_000, bytes: bytes.clone() }),
        encoding::encode(&ChangeBlob::Chunk { name: "a".into(), number: 0, bytes: bytes.clone() }),
    ] {
        assert!(encoded.len() < 1_050, "{} bytes", encoded.len());
    }
    assert_eq!(Propose(bytes.clone()).encode().as_ptr(), bytes.as_ptr(), "commands are not copied");
}
