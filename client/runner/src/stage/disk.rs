//! Measures the scratch space that a job uses in its own folder.

use super::inputs::COPIES;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The first pause between two measurements. Each is twice as long as the last, up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of files that are looked at, so that a measurement does not take the disk from the jobs.
const FILES_MAX: usize = 100_000;

/// Runs `work`, and returns with its result the most that the folders have held without the copies of inputs, KiB.
pub async fn peak_during<T>(own: Option<&Path>, scratch: Option<&Path>, work: impl Future<Output = T>) -> (T, u64) {
    let all = async || measure(own).await + measure(scratch).await;
    let mut peak_kib = 0;
    let watch = async {
        let mut pause = PAUSE_FIRST;
        loop {
            tokio::time::sleep(pause).await;
            peak_kib = all().await.max(peak_kib);
            pause = PAUSE_MAX.min(pause * 2);
        }
    };
    let result = tokio::select! {
        result = work => result,
        () = watch => unreachable!("it never ends"),
    };
    // The shortest jobs, which have no files, cannot afford a last look.
    (result, if own.is_some() { all().await.max(peak_kib) } else { peak_kib })
}

async fn measure(folder: Option<&Path>) -> u64 {
    let Some(folder) = folder.map(Path::to_owned) else { return 0 };
    tokio::task::spawn_blocking(move || used_kib(folder)).await.unwrap_or(0)
}

/// Links are not followed, and the holes in a file do not count. Any file may be deleted meanwhile.
fn used_kib(folder: PathBuf) -> u64 {
    let (copies, mut next, mut blocks, mut files) = (folder.join(COPIES), vec![folder], 0_u64, 0);
    while let Some(folder) = next.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten().take(FILES_MAX - files) {
            files += 1;
            let Ok(file) = entry.metadata() else { continue };
            blocks = blocks.saturating_add(file.blocks());
            next.extend(file.is_dir().then(|| entry.path()).filter(|path| *path != copies));
        }
    }
    blocks.div_ceil(2)
}
