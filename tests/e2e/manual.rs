//! The manual's site in a real browser.

use crate::common::browser::Browser;
use crate::common::{checkout, eventually};
use moso_needs::needs;
use serde_json::json;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

/// Follows every link within the site, and returns the number of its files and the broken links.
const CRAWL: &str = "return (async () => {
    const files = new Map(), broken = [], links = new Set([location.href, new URL('toc.html', location).href]);
    for (const link of links) {
        const [address, anchor] = link.split('#');
        if (!files.has(address)) {
            const reply = await fetch(address), isPage = reply.headers.get('content-type').includes('html');
            const page = new DOMParser().parseFromString(isPage ? await reply.text() : '', 'text/html');
            files.set(address, reply.ok && page);
            for (const element of page.querySelectorAll('a[href], link[href], [src]')) {
                const target = new URL(element.getAttribute('href') ?? element.getAttribute('src'), reply.url);
                if (target.origin == location.origin) links.add(target.href);
            }
        }
        const page = files.get(address);
        if (!page || anchor && !page.getElementById(decodeURIComponent(anchor))) broken.push(link);
    }
    return [files.size, broken];
})()";
const FIRST_RESULTS: &str =
    "return [...document.querySelectorAll('#mdbook-searchresults a')].slice(0, 3).map(a => a.pathname)";

#[needs(browser, mdbook, python)]
#[tokio::test]
async fn the_site_has_no_broken_link_and_its_search_finds_the_right_pages() {
    let directory = tempfile::tempdir().unwrap();
    let site = directory.path().join("site");
    assert!(Command::new(checkout().join("ops/manual/build")).arg(&site).status().await.unwrap().success());
    let mut server = Command::new("python3");
    server.args(["-um", "http.server", "--bind", "127.0.0.1", "0"]).current_dir(site).kill_on_drop(true);
    let mut server = server.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let greeting = BufReader::new(server.stdout.as_mut().unwrap()).lines().next_line().await.unwrap().unwrap();
    let (address, browser) = (greeting.split(['(', ')']).nth(1).unwrap(), Browser::start().await);

    browser.open(address).await;
    let crawled = browser.run(CRAWL).await;
    assert!(crawled[0].as_u64() > Some(100) && crawled[1] == json!([]), "{crawled}");
    for (words, page) in [
        ("retry", "/client/docs/retry.html"),
        ("disk full", "/ops/docs/disk-space.html"),
        ("unique key", "/client/docs/rust-jobs.html"),
    ] {
        browser.open(&format!("{address}?search={words}")).await;
        let results = async || browser.run(FIRST_RESULTS).await.as_array().filter(|found| !found.is_empty()).cloned();
        let found = eventually("the search has results", results).await;
        assert!(found.contains(&json!(page)), "{words}: {found:?}");
    }
}
