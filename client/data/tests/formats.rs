//! The bodies and the archive that version 0.2 wrote are read whole, and bodies are written as it wrote them.

use moso_client::StagedCommand;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v0.2/files").join(name)
}

#[test]
fn bodies_are_read_and_written_unchanged() {
    let [list, bundle, closes, brings] = ["list", "bundle", "closes", "brings"].map(|name| {
        let bytes = std::fs::read(sample(&format!("body-{name}.json"))).unwrap();
        let body = StagedCommand::decode(StagedCommand::BODY_TYPE, &bytes).unwrap();
        assert_eq!(body.encode(), bytes, "{name}");
        body
    });
    assert_eq!(list.command.argv, ["sh", "-c", "cat {inputs} > {output}"]);
    assert!(list.manifest.is_some() && bundle.bundle.is_some());
    assert_eq!(closes.closes.unwrap(), "rucio:user.ada:out7");
    assert_eq!(brings.brings.unwrap(), ("rucio:data18:run7".into(), "CERN_DATADISK".into()));
}

#[test]
fn a_bundle_is_unpacked_with_its_folders_and_modes() {
    let folder = tempfile::tempdir().unwrap();
    moso_data::bundle::unpack(&sample("bundle.tar.gz"), folder.path()).unwrap();
    let found = |name: &str| folder.path().join(name).metadata().unwrap();
    assert_eq!((found("count.sh").len(), found("lib/cuts.cfg").len()), (43, 9));
    assert_ne!(found("count.sh").permissions().mode() & 0o100, 0);
}
