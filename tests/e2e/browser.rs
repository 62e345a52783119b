//! The pages in a real browser: people find their way, see what happens and act on jobs, on a phone and in the dark.

mod counts;
mod desk;
mod everyday;

use crate::common::browser::Browser;
use crate::common::{self, Cluster, retry, take, until};
use crate::typed::failures::fail;
use crate::web::Site;
use moso_client::proto::object::{Queue, QueueState, Share, User, kind};
use moso_client::schedules::ScheduleSpec;
use moso_client::v1::{Plan, TaskSpec};
use moso_client::{Command, Job, JobOutcome, Submission, Worker};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// Names that sites and users really have are long.
const LONG_QUEUE: &str = "UKI-SOUTHGRID-RALPP_MCORE_HIMEM-with_a_suffix_that_nobody_can_remember";
const LONG_NAME: &str =
    "mc23_13p6TeV:mc23_13p6TeV.601229.PhPy8EG_A14_ttbar_hdamp258p75_SingleLep.recon.AOD.e8514_s4162_r14622";
const LONG_USER: &str = "maximiliane-alexandra.von-und-zu-hohenstein@physics.example.org";
const FAILING: u32 = 5;
/// A phone and a desk.
const WIDTHS: [u32; 2] = [390, 1_400];

fn command(queue: &str, owner: &str, name: &str) -> TaskSpec {
    let command = Command::new(["reconstruct", "--input", "run.root", "--conditions", "latest"]);
    TaskSpec {
        name: name.into(),
        owner: owner.into(),
        body_type: Command::BODY_TYPE.into(),
        body: command.encode(),
        retry: retry(1, 0),
        ..common::task(queue)
    }
}

async fn run(job: Job) -> JobOutcome {
    tokio::time::sleep(Duration::from_millis(u64::from(job.index) * 20)).await;
    match job.index < FAILING {
        true => JobOutcome::failed("exe", 7, format!("cannot open /data/run{}/events.root: no such file", job.index)),
        false => JobOutcome::finished().output("wrote 1,000 events\n"),
    }
}

/// What the pages are about.
struct World {
    cluster: Cluster,
    site: Site,
    /// Tasks of which some jobs failed, whose jobs wait for a worker, and which wait for the others.
    mixed: u64,
    waiting: u64,
    later: u64,
    failed_job: u64,
}

impl World {
    async fn new() -> World {
        let mut cluster = Cluster::start().await;
        cluster.queue("EXAMPLE").await;
        cluster.queue(LONG_QUEUE).await;
        let closed = Queue { state: QueueState::Paused, reason: "cooling is repaired".into(), ..Queue::default() };
        cluster.queue_with("CLOSED", closed).await;
        for (name, target) in [("Production", 3.0), ("Analysis", 1.0)] {
            cluster.client.put_object(kind::SHARE, name, &Share { target }, None).await.unwrap();
        }
        let limits = User { max_running: 10, banned: true, ..User::default() };
        cluster.client.put_object(kind::USER, LONG_USER, &limits, None).await.unwrap();

        let share = |share: &str, task| TaskSpec { share: share.into(), ..task };
        let mixed = cluster.submit_array(share("Production", command("EXAMPLE", "ann", "reconstruction")), 20).await;
        let waiting = cluster.submit_array(share("Analysis", command(LONG_QUEUE, "bob", LONG_NAME)), 30).await.task_id;
        let plan = Plan { after: vec![waiting], ..Plan::default() };
        let later = Submission::new(command("EXAMPLE", "ann", "merge")).array(1).plan(plan);
        let later = cluster.client.submit(later).await.unwrap().task_id;
        let worker = Worker::new(&cluster.client)
            .queue("EXAMPLE")
            .body_type(Command::BODY_TYPE)
            .slots(4)
            .name("wn001.example.org");
        tokio::spawn(worker.run(run));
        cluster.ended_task(mixed.task_id).await;
        let nightly = Submission::new(command("EXAMPLE", "ann", "report")).array(1);
        cluster.client.put_schedule(ScheduleSpec::new("leap-day", "0 0 29 2 *"), nightly).await.unwrap();
        // A worker that vanishes with a job.
        cluster.queue("LOST").await;
        cluster.submit_one(command("LOST", "ann", "")).await;
        // Only its node knows it, so that must not be the one that is killed.
        let options = moso_client::SessionOptions { worker: "wn666.example.org".into(), node: Some(0usize.into()) };
        let mut lost = cluster.client.session(options).await.unwrap();
        take(&mut lost, "LOST", 1).await;
        drop(lost);
        let site = Site::start(&cluster).await;
        let in_history = async || site.page("/errors?json").await.json()["errors"][0]["jobs"] == FAILING;
        until("the history has the failed jobs", in_history).await;
        cluster.nodes.kill(3).unwrap();
        let down = async || site.page("/").await.body.contains("Node 3 does not answer");
        until("the pages say that a node is down", down).await;
        World { cluster, site, mixed: mixed.task_id, waiting, later, failed_job: mixed.first_job_id }
    }

    /// Every page, with a name for its pictures.
    fn pages(&self) -> Vec<(String, String)> {
        let long = format!("/queue?name={LONG_QUEUE}");
        let pages = [
            ("now", "/"),
            ("tasks", "/tasks"),
            ("task", &format!("/task/{}", self.mixed)),
            ("task-waiting", &format!("/task/{}", self.waiting)),
            ("task-later", &format!("/task/{}", self.later)),
            ("jobs", "/jobs"),
            ("jobs-error", "/jobs?q=error:7"),
            ("job", &format!("/job/{}", self.failed_job)),
            ("job-waiting", &format!("/job/{}", self.waiting + 9)),
            ("errors", "/errors"),
            ("failures", "/failures?q=queue:EXAMPLE"),
            ("confirmation", "/act?q=state:failed&action=delete"),
            ("schedules", "/schedules"),
            ("queues", "/queues"),
            ("queue", "/queue?name=EXAMPLE"),
            ("queue-long", &long),
            ("queue-closed", "/queue?name=CLOSED"),
            ("workers", "/workers"),
            ("worker", "/worker?name=wn666.example.org"),
            ("users", "/users"),
            ("user", "/user?name=ann"),
            ("user-long", &format!("/user?name={LONG_USER}")),
            ("shares", "/shares"),
            ("history", "/history?by=queue&and=state"),
            ("cluster", "/cluster"),
            ("audit", "/audit"),
            ("trouble", "/job/1"),
        ];
        pages.map(|(name, path)| (name.to_owned(), path.to_owned())).to_vec()
    }

    async fn browser(&self) -> Browser {
        let browser = Browser::start().await;
        browser.open(&format!("http://{}/?key={}", self.site.address, self.site.key)).await;
        browser
    }

    async fn open(&self, browser: &Browser, path: &str) {
        browser.open(&format!("http://{}{path}", self.site.address)).await;
    }
}

/// The script of axe-core.
async fn axe() -> String {
    std::fs::read_to_string(common::installed("browser").await).unwrap()
}

/// What keeps some people from using the page, in light and in dark colours.
async fn barriers(browser: &Browser, axe: &str) -> Vec<String> {
    let mut found = Vec::new();
    for scheme in ["light", "dark"] {
        browser.set_scheme(scheme).await;
        let results = browser.run(&format!("{axe}; return axe.run({{ resultTypes: ['violations'] }})")).await;
        for rule in results["violations"].as_array().unwrap() {
            let nodes = rule["nodes"].as_array().unwrap().iter().take(3);
            let nodes: Vec<String> = nodes.map(|node| format!("{} {}", node["html"], node["failureSummary"])).collect();
            found.push(format!("{scheme}: {}: {}", rule["id"], nodes.join("\n    ")));
        }
    }
    found
}

#[needs(browser, time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_is_for_everybody() {
    let world = World::new().await;
    let (browser, axe) = (world.browser().await, axe().await);
    let folder = std::env::temp_dir().join(format!("moso-pages-{}", nix::unistd::geteuid()));
    std::fs::create_dir_all(&folder).unwrap();
    let (mut wrong, mut links) = (Vec::new(), std::collections::BTreeSet::new());
    for (name, path) in world.pages() {
        world.open(&browser, &path).await;
        for width in WIDTHS {
            browser.set_width(width).await;
            let picture: PathBuf = folder.join(format!("{name}-{width}.png"));
            browser.picture(&picture).await;
            let too_wide = "return document.documentElement.scrollWidth > innerWidth";
            if browser.run(too_wide).await == Value::Bool(true) {
                wrong.push(format!("{path} is wider than {width} pixels: see {}", picture.display()));
            }
            wrong.extend(barriers(&browser, &axe).await.into_iter().map(|what| format!("{path} {width}: {what}")));
        }
        let complaints = browser.complaints().await;
        // A page that says what is missing has that code.
        wrong.extend(complaints.into_iter().filter(|_| name != "trouble").map(|what| format!("{path}: {what}")));
        let all = "return [...document.querySelectorAll('a')].map(a => a.getAttribute('href'))";
        let found = browser.run(all).await;
        links.extend(found.as_array().unwrap().iter().map(|link| link.as_str().unwrap().to_owned()));
    }
    for link in links.iter().filter(|link| link.starts_with('/')) {
        let code = world.site.page(link).await.code;
        if code != 200 {
            wrong.push(format!("the link {link} leads to an error {code}"));
        }
    }
    assert!(links.len() > 50, "{links:?}");
    assert!(wrong.is_empty(), "{} faults:\n{}", wrong.len(), wrong.join("\n"));
}

#[needs(browser)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_find_what_failed_and_run_it_again() {
    let world = World::new().await;
    let browser = world.browser().await;
    browser.press("\u{e004}").await;
    assert_eq!(
        browser.run("return document.activeElement.className").await,
        "skip",
        "the first tab leads past the menu"
    );
    for page in ["Tasks", "Jobs", "Queues", "Workers", "Users", "Shares", "History", "Cluster", "Now"] {
        browser.click("link text", page).await;
        browser.shows(page).await;
    }

    for (what, heading) in [
        (world.later.to_string(), format!("merge task {}", world.later)),
        ("RECONSTR".to_owned(), format!("reconstruction task {}", world.mixed)),
        (world.failed_job.to_string(), format!("Job {}", world.failed_job)),
        ("EXAMPLE".to_owned(), "Queue EXAMPLE".to_owned()),
        ("ann".to_owned(), "User ann".to_owned()),
    ] {
        browser.run(&format!("document.querySelector('.find input').value = '{what}'")).await;
        browser.click("css selector", ".find button").await;
        browser.shows(&heading).await;
        assert_eq!(browser.heading().await, heading);
    }

    browser.click("link text", "Tasks").await;
    browser.shows("Tasks").await;
    let sizes = "return [...document.querySelectorAll('td[data-unit^=job]')].map(cell => cell.textContent).join()";
    for expected in ["30,20,1,1", "1,1,20,30"] {
        browser.run("document.querySelector('th.number button').click()").await;
        assert_eq!(browser.run(sizes).await, expected);
    }

    // From the error to its jobs, which run again after a look at how many they are.
    browser.click("link text", "Errors").await;
    browser.shows("Errors").await;
    browser.click("link text", "Failed jobs").await;
    browser.shows("Failed jobs").await;
    browser.click("css selector", "td.number a").await;
    browser.shows("Jobs").await;
    browser.click("css selector", "button[value=retry]").await;
    browser.shows(&format!("Retry {FAILING} jobs?")).await;
    let state = async |state: &str| {
        let counts = world.cluster.task(world.mixed).await.counts;
        counts.iter().find(|count| count.state == state).map_or(0, |count| count.jobs)
    };
    assert_eq!(world.cluster.job(world.failed_job).await.attempt, 1, "nothing happens before it is confirmed");
    browser.click("css selector", "main form button").await;
    browser.shows(&format!("Done: {FAILING} jobs changed")).await;
    until("the jobs run again", async || world.cluster.job(world.failed_job).await.attempt == 2).await;
    until("and fail again", async || state("failed").await == FAILING).await;

    world.open(&browser, &format!("/task/{}", world.waiting)).await;
    browser.click("css selector", "button[value=kill]").await;
    browser.shows("Kill 30 jobs?").await;
    browser.click("css selector", "main form button").await;
    until("all jobs are killed", async || world.cluster.task(world.waiting).await.ended_ms > 0).await;
    assert_eq!(world.cluster.task(world.waiting).await.state, "aborted");
    assert_eq!(browser.complaints().await, Vec::<String>::new());
}

#[needs(browser, oidc)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_log_in_with_their_provider() {
    let mut provider = common::oidc_provider().await;
    let issuer = provider.line().await.trim().to_owned();
    let (host, folder) = (issuer.strip_prefix("http://").unwrap(), tempfile::tempdir().unwrap());
    let [keys, issuers] = ["keys.json", "issuers.json"].map(|name| folder.path().join(name));
    std::fs::write(&keys, common::http::get(host, "/jwks").await.body).unwrap();
    let trusted = serde_json::json!([{ "issuer": issuer, "audience": ["pages"], "keys": keys }]);
    std::fs::write(&issuers, trusted.to_string()).unwrap();
    let env = vec![("MOSO_NODE_TOKEN_ISSUERS".to_owned(), issuers.to_str().unwrap().to_owned())];
    let cluster = Cluster::start_with(LocalOptions { secure: true, env, ..LocalOptions::default() }).await;
    let site = Site::start_with(&cluster, &["--login", &issuer, "--login-client", "pages"]).await;

    let browser = Browser::start().await;
    browser.open(&format!("http://{}/jobs?q=owner:anna", site.address)).await;
    browser.click("link text", &format!("Log in with {host}")).await;
    browser.run("document.querySelector('[name=login]').value = 'anna'").await;
    browser.run("document.querySelector('[name=password]').value = 'any'").await;
    browser.click("css selector", "[type=submit]").await;
    // The provider asks whether the pages may know who she is.
    let back = async || {
        browser.click("css selector", "[type=submit], main h1").await;
        browser.run("return document.location.search").await == "?q=owner%3Aanna"
    };
    until("she is back on the page that she wanted", back).await;
    assert_eq!(browser.heading().await, "Jobs");
    // The nodes know her by the provider's token, which makes her no operator.
    browser.open(&format!("http://{}/audit", site.address)).await;
    assert!(browser.run("return document.body.innerText").await.as_str().unwrap().contains("anna"));
}

#[needs(browser)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_of_failures_is_retried_from_the_page_of_its_queue() {
    let cluster = Cluster::single().await;
    let queue = cluster.client.queue("app");
    let jobs = fail(&queue, &["no \"order\" <b> 1", "no \"order\" <b> 2", "declined"]).await;
    let (site, browser) = (Site::start(&cluster).await, Browser::start().await);
    browser.open(&format!("http://{}/?key={}", site.address, site.key)).await;
    browser.open(&format!("http://{}/queue?name=app", site.address)).await;
    browser.click("css selector", "#kinds a[href^='/failures']").await;
    browser.shows("Failed jobs").await;

    browser.click("css selector", "tbody a[href^='/job/']").await;
    browser.shows("Job ").await;
    let page = browser.run("const text = document.body.innerText; history.back(); return text").await;
    assert!(page.as_str().unwrap().contains("\"fails_with\""), "{page}");
    browser.shows("Failed jobs").await;

    browser.click("css selector", "tbody button[value=retry]").await;
    browser.shows("Retry 2 jobs?").await;
    browser.click("xpath", "//button[.='Retry 2 jobs']").await;
    browser.shows("Done").await;
    for (job, state) in jobs.iter().zip(["activated", "activated", "failed"]) {
        assert_eq!(cluster.job(job.id()).await.state, state);
    }
}
