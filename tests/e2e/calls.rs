//! Jobs that call functions and return values: who may read these, and that they outlast a restore.

use crate::cluster::backup::{moso, restored};
use crate::common::{Cluster, refusal, task};
use crate::security::{secure, user};
use bytes::Bytes;
use moso_client::calls::{CallReader, Calls, InOrder, NamedMap};
use moso_client::proto::call::VALUE_INLINE_BYTES_MAX;
use moso_client::proto::result::OUTPUT_BYTES_MAX;
use moso_client::v1::{Data, JobEnd, JobSpec, TaskSpec};
use moso_client::{Client, Code, Job, JobOutcome, Worker};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// With the result, in one chunk of a file, and in several.
const SIZES: [usize; 3] = [10, 70_000, 3_000_000];

/// Each call returns its function as often as its argument says. The worker ends when this is dropped.
fn repeat(client: &Client) -> JoinSet<()> {
    let (own, reader, mut running) = (client.clone(), Arc::new(CallReader::new(client)), JoinSet::new());
    let work = Worker::new(client).queue("Q").slots(2).run(move |job: Job| {
        let (client, reader) = (own.clone(), reader.clone());
        async move {
            let (function, times) = reader.read(&job).await.unwrap();
            let value = function.repeat(str::from_utf8(&times).unwrap().parse().unwrap());
            JobOutcome::finished().value(client.store_value(&job, value.into()).await.unwrap())
        }
    });
    running.spawn(async move {
        work.await.unwrap();
    });
    running
}

fn arguments() -> Vec<Bytes> {
    SIZES.map(|size| size.to_string().into()).into()
}

async fn ends(client: &Client, jobs: Range<u64>) -> Vec<JobEnd> {
    let (mut awaited, mut ends) = (InOrder::new(client), Vec::new());
    awaited.add(jobs);
    while !awaited.is_empty() {
        ends.extend(awaited.next().await.unwrap());
    }
    ends
}

async fn values(client: &Client, jobs: Range<u64>) -> Vec<Data> {
    ends(client, jobs).await.into_iter().map(|end| end.value.unwrap()).collect()
}

async fn assert_are_repeats(client: &Client, values: Vec<Data>, sizes: &[usize]) {
    assert_eq!(values.len(), sizes.len());
    for (value, &size) in values.into_iter().zip(sizes) {
        assert!(client.read_data(value).await.unwrap() == b"x".repeat(size), "the value of {size} bytes differs");
    }
}

#[tokio::test]
async fn only_its_owner_reads_or_deletes_a_value() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let (ann, bob) =
        (user(&cluster, "ann", &[], &["submitter"]).await, user(&cluster, "bob", &[], &["submitter"]).await);
    let pilot = user(&cluster, "pilot", &[], &["worker:*"]).await;
    let _worker = repeat(&pilot);
    let calls: Vec<_> = arguments().into_iter().map(|times| ("x".into(), times)).collect();
    let jobs = Calls::new(&ann, task("Q")).submit("repeat", &calls).await.unwrap().jobs;
    let all = values(&ann, jobs.clone()).await;
    assert_eq!(all.iter().map(|value| value.file.is_empty()).collect::<Vec<_>>(), [true, false, false]);

    let large = all[2].clone();
    for other in [&bob, &pilot] {
        assert_eq!(refusal(other.await_jobs(std::slice::from_ref(&jobs), Duration::ZERO).await).0, Code::Forbidden);
        assert_eq!(refusal(other.read_data(large.clone()).await).0, Code::NotFound);
        assert_eq!(refusal(other.delete_file(&large.file).await).0, Code::NotFound);
    }
    assert_eq!(bob.job(jobs.start).await.unwrap().output, "");
    assert_are_repeats(&ann, all, &SIZES).await;
    ann.delete_file(&large.file).await.unwrap();
    assert_eq!(refusal(ann.read_data(large).await).0, Code::NotFound);
}

#[tokio::test]
async fn a_value_travels_with_its_result_up_to_the_limit_and_leaves_the_output_unchanged() {
    // Releases up to 0.5 stored the value `hello` like this, at the end of the output.
    let old: &[u8] = b"hello\x00\x05\x00\xffvalue\xfe\x00";
    let output = Bytes::from([b"o".repeat(OUTPUT_BYTES_MAX - old.len()), old.to_vec()].concat());
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let (client, printed) = (cluster.client.clone(), output.clone());
    // A job's body is the size of its value. With 0, it returns nothing.
    let work = Worker::new(&cluster.client).queue("Q").run(move |job: Job| {
        let (client, outcome) = (client.clone(), JobOutcome::finished().output(printed.clone()));
        async move {
            match str::from_utf8(&job.body).unwrap().parse::<usize>().unwrap() {
                0 => outcome,
                size => outcome.value(client.store_value(&job, b"x".repeat(size).into()).await.unwrap()),
            }
        }
    });
    let _worker = JoinSet::from_iter([work]);
    let sizes = [0, VALUE_INLINE_BYTES_MAX, VALUE_INLINE_BYTES_MAX + 1];
    let jobs = sizes.map(|size| JobSpec { body: size.to_string().into(), ..JobSpec::default() });
    let first = cluster.submit(task("Q"), jobs.into()).await.first_job_id;

    let ends = ends(&cluster.client, first..first + 3).await;
    let are_inline: Vec<_> = ends.iter().map(|end| end.value.as_ref().map(|value| value.file.is_empty())).collect();
    assert_eq!(are_inline, [None, Some(true), Some(false)]);
    assert_eq!(ends[0].output, output);
    for job in first..first + 3 {
        assert_eq!(cluster.job(job).await.output, output, "job {job}");
    }
    assert_are_repeats(&cluster.client, ends.into_iter().filter_map(|end| end.value).collect(), &sizes[1..]).await;
}

async fn open(cluster: &Cluster) -> NamedMap {
    NamedMap::open(&cluster.client, TaskSpec { name: "fit".into(), ..task("Q") }, "x".into(), 100).await.unwrap()
}

#[tokio::test]
async fn a_named_map_keeps_its_values_and_goes_on_after_a_restore() {
    let mut cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let mut map = open(&cluster).await;
    let mut worker = repeat(&cluster.client);
    values(&cluster.client, map.extend(arguments(), "first".into(), false).await.unwrap()).await;
    worker.shutdown().await;
    let mut rival = open(&cluster).await;
    map.extend(arguments(), "second".into(), false).await.unwrap();
    assert_eq!(refusal(rival.extend(arguments(), "other".into(), true).await).0, Code::Conflict);

    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    moso(&cluster.nodes.addrs().join(","), &["backup", "create", backup.to_str().unwrap()]).await.json();
    cluster.nodes.stop().await.unwrap();
    let cluster = restored(&backup, "again", 1).await;

    let mut map = open(&cluster).await;
    assert_eq!((map.jobs().count(), map.digest()), (6, (&b"second"[..], false)));
    map.extend(arguments(), "third".into(), true).await.unwrap();
    let _worker = repeat(&cluster.client);
    assert_are_repeats(&cluster.client, values(&cluster.client, map.jobs()).await, &SIZES.repeat(3)).await;
}
