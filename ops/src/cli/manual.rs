//! Man pages, from the texts of `--help`.

use anyhow::{Context, Result};
use clap::{Command, CommandFactory};
use std::path::Path;

pub fn write(moso: Command, folder: &Path) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(folder)?;
        clap_mangen::generate_to(moso, folder)?;
        // Last, so that it replaces the short page of `moso node`.
        #[cfg(feature = "server")]
        clap_mangen::generate_to(moso_node::cli::MosoNode::command(), folder)?;
        std::io::Result::Ok(())
    };
    write().with_context(|| format!("cannot write to {}", folder.display()))
}
