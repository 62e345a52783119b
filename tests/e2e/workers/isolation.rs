//! Workers that run each job in a sandbox.

use super::{command, shell, waits_in};
use crate::common::{Cluster, Program, program, retry, run, until};
use crate::security::token;
use moso_client::v1::TaskSpec;
use moso_local::LocalOptions;
use moso_needs::needs;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

/// An isolating worker that shares the directory `shared`, and `etc` for reading. Its credentials are below `etc`.
struct Site {
    worker: Program,
    cluster: Cluster,
    tree: TempDir,
}

impl Site {
    async fn start() -> Site {
        let (cluster, tree) = (Cluster::single().await, tempfile::tempdir().unwrap());
        cluster.queue("Q").await;
        let at = |name: &str| tree.path().join(name);
        ["shared", "etc/aws", "etc/keys", "scratch", "user"]
            .iter()
            .for_each(|name| fs::create_dir_all(at(name)).unwrap());
        ["etc/keys/token", "user/sent"].iter().for_each(|name| fs::write(at(name), "PRIVATE\n").unwrap());
        fs::write(at("etc/aws/config"), "# PRIVATE\n").unwrap();
        let mut worker = command(
            &cluster,
            "--slots 8 --scratch ../user/../scratch --bind ../shared --bind ../etc:ro --pass-env SITE",
        );
        worker.current_dir(at("scratch")).env("BEARER_TOKEN_FILE", at("etc/keys/token"));
        worker.env("AWS_CONFIG_FILE", at("etc/aws/config"));
        Site { worker: Program::start(worker.env("PASSWORD", "PRIVATE").env("SITE", "CERN")), cluster, tree }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.tree.path().join(name)
    }

    fn moso(&self, words: &str) -> Command {
        let mut moso = Command::new(program("moso"));
        moso.args(["--json", "--connect", &self.cluster.nodes.addrs()[0]]).args(words.split_whitespace());
        moso.current_dir(&self.tree);
        moso
    }

    async fn submit(&self, options: &str, script: &str) -> u64 {
        let mut submit = self.moso(&format!("submit --queue Q --max-attempts 1 {options} -- sh -c"));
        run(submit.arg(script)).await.json()["first_job_id"].as_u64().unwrap()
    }

    async fn result(&self, job: u64, state: &str) -> String {
        let job = self.cluster.job_in(job, state).await;
        let errors: Vec<_> = job.errors.iter().map(|error| error.text.as_str()).collect();
        format!("{}{}", String::from_utf8_lossy(&job.output), errors.join("\n"))
    }
}

#[needs(bubblewrap)]
#[tokio::test]
async fn an_isolated_job_sees_neither_its_neighbour_nor_the_worker() {
    let site = Site::start().await;
    let spread = "set -e; for to in /tmp /dev/shm $MOSO_SCRATCH; do cp sent $to; done";
    let script = format!("{spread}; {}", waits_in(&site.path("shared")));
    let neighbour = site.submit("--send user/sent --env WORD=PRIVATE", &script).await;
    until("the neighbour runs", async || site.path("shared/began-1").exists()).await;

    let (tree, worker) = (site.tree.path().display(), site.worker.pid());
    let look = format!(
        "exec 2>/dev/null; grep -rl PRIVATE {tree} /tmp /dev/shm /proc/*/environ; grep -l 'bega[n]' /proc/*/cmdline
         kill -0 {worker} && echo signals; touch {tree}/etc/new && echo writes; echo $SITE"
    );
    let job = site.cluster.submit_array(shell("Q", &look), 1).await.first_job_id;
    assert_eq!(site.result(job, "finished").await, "CERN\n");
    fs::write(site.path("shared/go"), "").unwrap();
    assert_eq!(site.result(neighbour, "finished").await, "went\n");
}

#[needs(bubblewrap)]
#[tokio::test]
async fn an_isolating_worker_opens_only_files_that_the_job_may_use() {
    let site = Site::start().await;
    fs::write(site.path("etc/table"), "rows\n").unwrap();
    let good = site.submit("--input etc/table --output shared/good", "cp {input} {output}").await;
    let link = format!("ln -s {} {{output}}", site.path("etc/keys/token").display());
    for (options, script, error) in [
        ("--input etc/keys/token", "cat {input}", "may not read"),
        ("--output etc/out", "touch {output}", "may not write to"),
        ("--stdout user/printed", "echo", "may not write to"),
        (&format!("--cwd {}", site.path("user").display()), "ls", "may not read"),
        ("--output shared/link", &link, "is a link to a file that this worker does not share"),
    ] {
        let result = site.result(site.submit(options, script).await, "failed").await;
        assert!(result.contains(error), "{options}: {result}");
    }
    site.result(good, "finished").await;
    let outputs = site.path("shared/good").read_dir().unwrap().flatten();
    assert_eq!(Vec::from_iter(outputs.flat_map(|entry| fs::read_to_string(entry.path()))), ["rows\n"]);
}

#[needs(bubblewrap)]
#[tokio::test]
async fn the_results_of_an_isolated_job_are_kept_without_its_temporary_files() {
    let site = Site::start().await;
    let job = site.submit("", "echo 42 > result; touch $TMPDIR/a $HOME/b").await;
    site.result(job, "finished").await;
    let task = site.cluster.job(job).await.task_id;
    assert_eq!(run(&mut site.moso(&format!("data get {task} copy"))).await.json()["files"], 1);
    assert_eq!(fs::read_to_string(site.path("copy/result")).unwrap(), "42\n");
}

#[needs(bubblewrap)]
#[tokio::test]
async fn an_isolated_job_ends_like_any_other() {
    let site = Site::start().await;
    let submit = async |script: &str| {
        site.cluster.submit_array(TaskSpec { retry: retry(1, 0), ..shell("Q", script) }, 1).await.first_job_id
    };
    let shared = site.path("shared");
    let saves =
        format!("trap 'sleep 0.1; touch {}/saved; exit' TERM; echo epoch 1; {}", shared.display(), waits_in(&shared));
    let killed = submit(&saves).await;
    for (script, state, result) in [
        ("exit 7", "failed", "exit code 7"),
        ("kill -USR1 $$", "failed", "killed by SIGUSR1"),
        ("(sleep 0.2; echo late) &", "finished", "late\n"),
    ] {
        assert_eq!(site.result(submit(script).await, state).await, result);
    }
    until("the job runs", async || shared.join("began-1").exists()).await;
    let logs = async || run(&mut site.moso(&format!("logs {killed}"))).await.stdout;
    until("its output is shown while it runs", async || logs().await.contains("epoch 1")).await;
    run(&mut site.moso(&format!("kill --job {killed}"))).await.json();
    until("the job has saved its work", async || shared.join("saved").exists()).await;
}

#[needs(bubblewrap)]
#[tokio::test]
async fn an_isolated_job_inherits_its_submitters_home_only_if_that_is_bound() {
    let site = Site::start().await;
    for (home, is_bound) in [("user", false), ("shared", true)] {
        let mut submit = site.moso("submit --queue Q --max-attempts 1 --here -- sh -c");
        submit.arg("mkdir ~/made").current_dir(site.path("shared")).env("HOME", site.path(home));
        site.result(run(&mut submit).await.json()["first_job_id"].as_u64().unwrap(), "finished").await;
        assert_eq!(site.path(home).join("made").exists(), is_bound, "{home}");
    }
}

#[tokio::test]
async fn a_worker_that_cannot_isolate_refuses_to_start() {
    let (cluster, directory) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let start = async |options| run(command(&cluster, options).env("PATH", directory.path())).await;
    start("--bind /usr --no-isolate").await.refused(&["cannot be combined"]);
    start("--bind /usr").await.refused(&["install the package bubblewrap"]);
    start("--isolate").await.refused(&["install the package bubblewrap"]);
    std::os::unix::fs::symlink("/bin/false", directory.path().join("bwrap")).unwrap();
    start("--isolate").await.refused(&["cannot isolate jobs", "user namespaces"]);
    start("--isolate --bind .").await.refused(&["must not see"]);
}

/// A cluster with authentication, and a directory for a worker and its token.
struct Secure {
    cluster: Cluster,
    directory: TempDir,
}

impl Secure {
    async fn start() -> Secure {
        let options = LocalOptions { nodes: 1, shards: 1, secure: true, ..LocalOptions::default() };
        let cluster = Cluster::start_with(options).await;
        cluster.queue("Q").await;
        Secure { cluster, directory: tempfile::tempdir().unwrap() }
    }

    fn worker(&self, token: &str, options: &str) -> Command {
        fs::write(self.directory.path().join("token"), token).unwrap();
        let mut worker = command(&self.cluster, &format!("--token-file token {options}"));
        worker.arg("--ca").arg(&self.cluster.nodes.credentials().unwrap().ca).current_dir(&self.directory);
        worker
    }

    async fn submit(&self, owner: &str, script: &str) -> u64 {
        self.cluster.submit_array(TaskSpec { owner: owner.into(), ..shell("Q", script) }, 1).await.first_job_id
    }
}

#[tokio::test]
async fn a_worker_without_a_sandbox_serves_only_the_holder_of_its_credentials() {
    let site = Secure::start().await;
    let (cluster, bobs) = (&site.cluster, site.submit("bob", "true").await);
    let [shared, olga] =
        [("site", "worker:Q"), ("olga", "operator")].map(|(user, role)| token(cluster, user, &[], &[role]));
    for (token, options, words) in [
        (&shared, "", ["install the package bubblewrap", "--no-isolate"]),
        (&shared, "--owner ann", ["the jobs of ann could read", "serve several users"]),
        (&olga, "--owner ann", ["the jobs of ann could read", "belong to olga"]),
    ] {
        run(site.worker(token, options).env("PATH", site.directory.path()).env("MOSO_ISOLATE", "false"))
            .await
            .refused(&words);
    }

    let bound = cluster.client.owner_worker_token(vec!["Q".into()], "ann", Duration::from_hours(1)).await.unwrap();
    for (token, owner) in [(&*olga, "olga"), (bound.reveal(), "ann")] {
        let _worker = Program::start(&mut site.worker(token, ""));
        cluster.job_in(site.submit(owner, "true").await, "finished").await;
    }
    assert_eq!(cluster.job(bobs).await.attempt, 0);

    let _worker = Program::start(site.worker(&shared, "").env("MOSO_NO_ISOLATE", "true"));
    cluster.job_in(bobs, "finished").await;
}

#[tokio::test]
async fn a_worker_without_a_sandbox_ends_when_its_token_becomes_a_sites() {
    let mut site = Secure::start().await;
    let worker = Program::start(&mut site.worker(&token(&site.cluster, "olga", &[], &["operator"]), ""));
    site.cluster.job_in(site.submit("olga", "true").await, "finished").await;
    fs::write(site.directory.path().join("token"), token(&site.cluster, "site", &[], &["worker:Q"])).unwrap();
    // A session keeps the credentials with which it began, and the client looks at the file only once a second.
    let mut ended = Box::pin(worker.end());
    let ended = loop {
        site.cluster.kill_and_restart(1).await;
        if let Ok(ended) = tokio::time::timeout(Duration::from_secs(2), &mut ended).await {
            break ended;
        }
    };
    ended.refused(&["serve several users"]);
}

#[needs(bubblewrap)]
#[tokio::test]
async fn a_worker_with_a_sites_token_isolates_by_default() {
    let site = Secure::start().await;
    let mut worker = site.worker(&token(&site.cluster, "site", &[], &["worker:Q"]), "");
    let _worker = Program::start(worker.env("AWS_SECRET_ACCESS_KEY", "PRIVATE").env("RUCIO_ACCOUNT", "PRIVATE"));
    let file = site.directory.path().join("token");
    let script =
        format!("test -e {} && echo token; env | grep PRIVATE; echo done > ~/made; cat ~/made", file.display());
    for owner in ["ann", "bob"] {
        assert_eq!(site.cluster.job_in(site.submit(owner, &script).await, "finished").await.output, "done\n");
    }
}

#[needs(bubblewrap)]
#[tokio::test]
async fn a_file_system_that_is_mounted_below_a_read_only_bind_during_a_job_is_not_writable() {
    let (cluster, tree) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let at = |name: &str| tree.path().join(name);
    ["software/late", "shared", "scratch"].iter().for_each(|name| fs::create_dir_all(at(name)).unwrap());
    // The worker gets a mount namespace whose mounts propagate, as they do under systemd.
    let automount = r#"mount --make-rshared / || exit
        ( (until test -e ../shared/began-1; do kill -0 $$ || exit; sleep 0.02; done
         mount -t tmpfs none ../software/late && touch ../shared/go) & )
        exec "$@""#;
    let inner = command(&cluster, "--bind ../shared --bind ../software:ro");
    let mut worker = Command::new("unshare");
    worker.args(["--user", "--map-root-user", "--mount", "sh", "-c", automount, "sh"]).current_dir(at("scratch"));
    let _worker = Program::start(worker.arg(inner.as_std().get_program()).args(inner.as_std().get_args()));
    let script = format!("{}; ! touch {} 2> /dev/null", waits_in(&at("shared")), at("software/late/x").display());
    let job = cluster.submit_array(TaskSpec { retry: retry(1, 0), ..shell("Q", &script) }, 1).await.first_job_id;
    cluster.job_in(job, "finished").await;
}
