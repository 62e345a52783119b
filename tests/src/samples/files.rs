//! Files of a node: those of a data folder, the configuration, and a backup's manifest.

use super::{Value, bytes_of, unknown};
use moso_base::error::{Error, Result};
use moso_node::config::{Cli, Config};
use moso_proto::backup::Backup;
use moso_store::{DamagedReplicas, DataFolder};
use serde_json::json;
use std::path::Path;

/// Adds the checksum that the files of a data folder have.
pub(crate) fn sealed(content: &serde_json::Value) -> Vec<u8> {
    let crc = crc32c::crc32c(content.to_string().as_bytes());
    let mut bytes = serde_json::to_vec_pretty(&json!({ "crc32c": crc, "content": content })).expect("JSON");
    bytes.push(b'\n');
    bytes
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    std::fs::write(path, bytes).map_err(|source| Error::Io { what: format!("writing {}", path.display()), source })
}

/// Opens a data folder with these files.
pub(crate) fn open(dir: &Path, identity: &[u8], seen: Option<&[u8]>) -> Result<String> {
    write(&dir.join("IDENTITY"), identity)?;
    if let Some(seen) = seen {
        write(&dir.join("SEEN"), seen)?;
    }
    let folder = DataFolder::open(dir, "sample", 1)?;
    Ok(format!("{:#?}\n{:#?}\n", folder.identity(), folder.seen()?).replace(&dir.display().to_string(), "DIR"))
}

/// Reads a configuration as a node does.
pub(crate) fn read_config(dir: &Path, text: &[u8]) -> Result<Config> {
    let path = dir.join("node.toml");
    write(&path, text)?;
    Config::read(&Cli { config: Some(path), ..Cli::default() }, [])
}

pub(super) fn read(what: &str, bytes: &[u8]) -> std::result::Result<Value, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let text = match what {
        "identity" => open(dir.path(), bytes, None),
        "seen" => open(dir.path(), &bytes_of("file/identity"), Some(bytes)),
        "config" => read_config(dir.path(), bytes).map(|config| config.to_toml()),
        "damaged" => write(&dir.path().join("DAMAGED"), bytes)
            .and_then(|()| DamagedReplicas::load(dir.path()))
            .map(|damaged| format!("{:#?}\n", damaged.replicas())),
        "backup" => return Backup::parse(bytes).map(|backup| Value::new(&backup, backup.seal())),
        _ => return Err(unknown(what)),
    };
    match text {
        Ok(text) => Ok(Value { text, bytes: None }),
        Err(error) => Err(error.to_string().replace(&dir.path().display().to_string(), "DIR")),
    }
}
