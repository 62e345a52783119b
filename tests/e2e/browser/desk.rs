//! A cluster, its pages and a browser, which the steps of a test share because starting them takes longest. Each step
//! has a queue of its own.

use crate::common::browser::Browser;
use crate::common::{Cluster, failure, report, retry, take, task, until};
use crate::web::Site;
use moso_client::v1::{JobSpec, SubmitReply, TaskSpec};
use serde_json::Value;

pub struct Desk {
    pub cluster: Cluster,
    pub site: Site,
    pub browser: Browser,
}

/// The address of a page with a filter.
pub fn filtered(path: &str, line: &str) -> String {
    format!("{path}?q={}", form_urlencoded::byte_serialize(line.as_bytes()).collect::<String>())
}

impl Desk {
    pub async fn new() -> Desk {
        let (cluster, browser) = tokio::join!(Cluster::single(), Browser::start());
        let desk = Desk { site: Site::start(&cluster).await, cluster, browser };
        desk.open(&format!("/?key={}", desk.site.key)).await;
        desk
    }

    pub async fn open(&self, path: &str) {
        self.browser.open(&format!("http://{}{path}", self.site.address)).await;
    }

    /// Presses the first button with this text, and waits for the page with this heading.
    pub async fn press(&self, button: &str, heading: &str) {
        self.browser.click("xpath", &format!("//button[.='{button}']")).await;
        self.browser.shows(heading).await;
    }

    /// The texts of the elements that a CSS selector finds.
    pub async fn texts(&self, selector: &str) -> Vec<String> {
        let script = format!("return [...document.querySelectorAll({selector:?})].map(one => one.textContent.trim())");
        serde_json::from_value(self.browser.run(&script).await).unwrap()
    }

    /// Loads a page until these are the texts, because the history and the cached replies lag behind.
    pub async fn finds(&self, path: &str, selector: &str, expected: &[&str]) {
        until(&format!("{selector} of {path} is {expected:?}"), async || {
            self.open(path).await;
            self.texts(selector).await == expected
        })
        .await;
    }

    /// Submits a task, and lets all its jobs fail. Its queue must have no other ready jobs.
    pub async fn fail(&self, queue: &str, name: &str, jobs: usize, error: &str) -> SubmitReply {
        let spec = TaskSpec { name: name.into(), retry: retry(1, 0), ..task(queue) };
        let reply = self.cluster.submit(spec, vec![JobSpec::default(); jobs]).await;
        let mut session = self.cluster.session("wn1").await;
        let leases = take(&mut session, queue, jobs).await;
        report(&mut session, leases.iter().map(|lease| failure(lease, 7, error)).collect()).await;
        reply
    }

    /// Waits until the numbers that a CSS selector finds link to lists of that length, and add up to `sum`.
    pub async fn numbers_lead_to_their_jobs(&self, path: &str, selector: &str, sum: u64) {
        let script = format!(
            "return [...document.querySelectorAll({selector:?})]
                .filter(a => a.pathname == '/jobs' && /^\\d/.test(a.textContent))
                .map(a => [parseInt(a.textContent), a.search])"
        );
        until(&format!("the numbers on {path} are the lengths of their lists, with {sum} jobs in all"), async || {
            self.open(path).await;
            let links: Vec<(u64, String)> = serde_json::from_value(self.browser.run(&script).await).unwrap();
            let mut are_right = links.iter().map(|(jobs, _)| jobs).sum::<u64>() == sum;
            for (jobs, query) in links {
                are_right &= self.length(&query).await == jobs;
            }
            are_right
        })
        .await;
    }

    /// The number of jobs on all pages of a list.
    async fn length(&self, query: &str) -> u64 {
        let (mut jobs, mut from) = (0, Value::from("first"));
        while from != "" {
            let page = self.site.page(&format!("/jobs{query}&json&from={}", from.as_str().unwrap())).await.json();
            (jobs, from) = (jobs + page["jobs"].as_array().unwrap().len() as u64, page["next"].clone());
        }
        jobs
    }
}
