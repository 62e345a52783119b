//! Writes a download to a file.

use crate::error::{IoContext as _, Result};
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use std::path::Path;
use tokio::io::AsyncWriteExt as _;

/// Returns the size.
pub async fn save(content: impl Stream<Item = Result<Bytes>>, to: &Path) -> Result<u64> {
    let (mut content, mut bytes) = (std::pin::pin!(content), 0);
    let failed = || "cannot write the copy";
    let mut file = tokio::fs::File::create(to).await.context(failed)?;
    while let Some(part) = content.try_next().await? {
        file.write_all(&part).await.context(failed)?;
        bytes += part.len() as u64;
    }
    file.flush().await.context(failed).map(|()| bytes)
}
