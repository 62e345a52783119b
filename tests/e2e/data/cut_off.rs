//! A `moso worker` is cut off from the cluster while its jobs stage in, run or upload, for each kind of output.

use super::servers::Server;
use super::{Site, names, stop};
use crate::common::tunnel::{STALL_AFTER_BYTES, Tunnel};
use crate::common::{Program, until};
use crate::workers::outages::is_suspended;
use moso_needs::needs;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// So little more than passes a tunnel that the rest fits into socket buffers, and arrives late.
const BYTES: usize = STALL_AFTER_BYTES as usize + 20_000;
const OUTPUTS: [(&str, &str); 4] = [
    ("path", "--output @/NAME"),
    ("stdout", "--stdout @/NAME/out"),
    ("s3", "--output s3://bucket/NAME"),
    ("dav", "--output rucio:user.me:NAME/NAME.{name}"),
];

struct CutOff {
    site: Site,
    far: Program,
    /// To the node, to S3, and to WebDAV and Rucio.
    tunnels: [Arc<Tunnel>; 3],
    tasks: Vec<(String, u64)>,
    _servers: (Server, [Server; 2]),
}

impl CutOff {
    /// Returns once the worker has noticed the cut.
    async fn begin(mut site: Site) -> CutOff {
        let (s3, grid) = (site.s3().await, site.grid().await);
        site.write("in/small", "x");
        site.write("in/large", &"x".repeat(BYTES));
        site.rclone(&s3, &["copy", "in", "@/in"]).await;
        let mut tasks = Vec::new();
        for (kind, output) in OUTPUTS {
            for phase in ["stage", "run", "upload"] {
                let name = format!("{kind}-{phase}");
                // A local file cannot be held up on its way, so these jobs run on and write it during the cut.
                let overlaps = phase == "upload" && matches!(kind, "path" | "stdout");
                let wait = if phase == "run" || overlaps { "[ $MOSO_ATTEMPT != 1 ] || [ -e @/go ]" } else { "true" };
                let to = if kind == "stdout" { "" } else { "> {output}" };
                let script = format!(
                    "echo $$ > @/{name}.$MOSO_ATTEMPT; until {wait}; do sleep 0.2; done; \
                     yes $MOSO_ATTEMPT | head -c {BYTES} {to}; touch @/{name}.$MOSO_ATTEMPT.end"
                );
                let input = if phase == "stage" { "large" } else { "small" };
                let (output, overlap) = (output.replace("NAME", &name), if overlaps { "--allow-overlap" } else { "" });
                let options = format!("--queue Q --input s3://bucket/in/{input} {output} {overlap}");
                tasks.push((name, site.submit(&options, &["sh", "-c", &script]).await));
            }
        }
        let (node, bucket) = (Tunnel::to(&site.cluster.nodes.addrs()[0]).await, Tunnel::to(s3.port.address()).await);
        let door = Tunnel::open(Ipv4Addr::LOCALHOST.into(), None).await;
        [&bucket, &door].iter().for_each(|tunnel| _ = tunnel.stalls.send_replace(true));
        let mut far =
            site.command(&["worker", "--queue=Q", "--slots=12", "--node-name=far", &format!("--via={}", node.address)]);
        far.env("AWS_ENDPOINT_URL", format!("http://{}", bucket.address)).env_remove("NO_PROXY").env_remove("no_proxy");
        let far = Program::start(far.env("HTTPS_PROXY", format!("http://{}", door.address)));
        until("four downloads and two uploads stall", async || bucket.stalled() >= 5 && door.stalled() >= 1).await;
        let pid = |name: &str| fs::read_to_string(site.path(&format!("{name}.1"))).ok()?.trim().parse().ok();
        until("the others run", async || tasks.iter().all(|(name, _)| name.ends_with("stage") || pid(name).is_some()))
            .await;
        node.is_cut.send_replace(true);
        let suspended = |(kind, _): &(&str, &str)| pid(&format!("{kind}-run")).is_some_and(is_suspended);
        until("they are suspended", async || OUTPUTS.iter().all(suspended)).await;
        CutOff { site, far, tunnels: [node, bucket, door], tasks, _servers: (s3, grid) }
    }

    /// The storages return first, while the worker does not know what has become of its leases.
    async fn reconnect(&self) {
        self.tunnels.iter().for_each(|tunnel| _ = tunnel.stalls.send_replace(false));
        self.site.write("go", "");
        let has_ended = |kind: &&str| self.site.path(&format!("{kind}-upload.1.end")).exists();
        until("the jobs that allow overlap end", async || ["path", "stdout"].iter().all(has_ended)).await;
        // Time for the worker to do what it must not.
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.tunnels[0].is_cut.send_replace(false);
    }

    async fn wait_until_done(&self) {
        for (name, id) in &self.tasks {
            let task = self.site.cluster.ended_task(*id).await;
            assert_eq!(task.state, "done", "{name}: {:?}", self.site.cluster.job(task.first_job_id).await);
        }
    }

    async fn check_outputs(self, attempt: u32) {
        let (site, expected) = (&self.site, format!("{attempt}\n").repeat(BYTES / 2));
        stop(self.far).await;
        for (name, task) in &self.tasks {
            if name.starts_with("s3") || name.starts_with("dav") {
                let fetched = site.moso(&["data", "get", &task.to_string(), &format!("@/{name}")]).await;
                assert_eq!(fetched.code, Some(0), "{name}: {fetched:?}");
            }
            let files: Vec<_> = names(&site.path(name)).into_iter().filter(|file| !file.starts_with('.')).collect();
            assert!(files.len() == 1 && site.read(&format!("{name}/{}", files[0])) == expected, "{name}: {files:?}");
            if name.starts_with("dav") {
                let listed = site.moso(&["data", "ls", &format!("rucio:user.me:{name}"), "--json"]).await.json();
                assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
            }
            assert!(attempt == 1 || !name.ends_with("stage") || !site.path(&format!("{name}.1")).exists(), "{name}");
        }
    }
}

#[needs(rucio, storages)]
#[tokio::test]
async fn a_worker_that_was_cut_off_never_replaces_the_output_of_a_later_attempt() {
    let cut = CutOff::begin(Site::with(0).await).await;
    let _near = cut.site.worker();
    cut.wait_until_done().await;
    cut.reconnect().await;
    cut.check_outputs(2).await;
}

#[needs(rucio, storages)]
#[tokio::test]
async fn after_a_declared_downtime_jobs_and_uploads_go_on_in_their_first_attempt() {
    let site = Site::with(0).await;
    assert_eq!(site.moso(&["queue", "downtime", "Q", "--for", "1h"]).await.code, Some(0));
    let cut = CutOff::begin(site).await;
    let _near = cut.site.worker();
    // A further lease duration, by which the leases would have expired.
    tokio::time::sleep(Duration::from_secs(15)).await;
    cut.reconnect().await;
    cut.wait_until_done().await;
    cut.check_outputs(1).await;
}
