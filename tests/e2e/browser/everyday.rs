//! What people do every day: filter, confirm, reload and go back.

use super::desk::{Desk, filtered};
use crate::common::{now_ms, report, result, take, task, until};
use moso_client::Submission;
use moso_client::schedules::ScheduleSpec;
use moso_client::v1::act_request::Action;
use moso_client::v1::{Hold, Outcome, Plan, Selector, TaskSpec};
use moso_needs::needs;

#[needs(browser)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_select_and_change_exactly_what_they_show() {
    let desk = Desk::new().await;
    Box::pin(one_filter_serves_all_pages(&desk)).await;
    Box::pin(a_confirmation_spares_later_failures(&desk)).await;
    Box::pin(reloading_repeats_nothing(&desk)).await;
    Box::pin(failures_follow_retries_and_deletions(&desk)).await;
    Box::pin(a_delayed_task_has_nothing_to_retry(&desk)).await;
    Box::pin(a_schedule_is_paused_and_resumed(&desk)).await;
    Box::pin(a_phone_shows_whole_tables(&desk)).await;
    assert_eq!(desk.browser.complaints().await, Vec::<String>::new());
    desk.press("Log out", "Log in").await;
    desk.open("/jobs").await;
    assert_eq!(desk.browser.heading().await, "Log in");
}

async fn one_filter_serves_all_pages(desk: &Desk) {
    let (dataset, dated) = ("mc23:ttbar.AOD", "2027-reco");
    for (queue, name, jobs, error) in [("EXAMPLE", dataset, 3, "no Calibration for run17"), ("B", dated, 2, "no disk")]
    {
        desk.cluster.queue(queue).await;
        desk.fail(queue, name, jobs, error).await;
    }
    desk.finds("/history", "h2 + .wide td.group + td", &["5"]).await;
    for (line, name, jobs) in [
        ("error:calibration", dataset, 3),
        ("queue:example", dataset, 3),
        (dataset, dataset, 3),
        ("task:2027-reco", dated, 2),
        ("state:failed,cancelled queue:B kind:test worker:wn1 since:1h exit_code:7", dated, 2),
    ] {
        let count = jobs.to_string();
        for (path, selector, expected) in [
            ("/jobs", "td.lead a", vec![name; jobs]),
            ("/tasks", "td.lead a", vec![name]),
            ("/failures", "#failed td.number", vec![&count]),
            ("/errors", "td.number a", vec![&count; 3]),
            ("/history", "h2 + .wide td.group + td", vec![&count]),
        ] {
            desk.finds(&filtered(path, line), selector, &expected).await;
        }
    }
    desk.open("/errors?q=queue:B").await;
    desk.browser.click("css selector", "td.number a").await;
    desk.browser.shows("History").await;
    assert_eq!(desk.texts("h2 + .wide td.group + td").await, ["2"]);
    for name in [dataset, dated] {
        desk.browser.run(&format!("document.querySelector('.find input').value = '{name}'")).await;
        desk.press("Find", name).await;
    }
}

async fn a_confirmation_spares_later_failures(desk: &Desk) {
    desk.cluster.queue("DELETE").await;
    let shown = desk.fail("DELETE", "early", 70, "declined").await;
    desk.browser.click("link text", "Failures").await;
    desk.browser.shows("Failed jobs").await;
    desk.finds("/failures?q=queue:DELETE", "#failed td.number", &["70"]).await;
    desk.press("Delete", "Delete 70 jobs?").await;
    let later = desk.fail("DELETE", "late", 25, "declined").await;
    desk.press("Delete 70 jobs", "Done: 70 jobs deleted").await;
    let left = desk.cluster.list(Selector { queue: "DELETE".into(), ..Selector::default() }, 100).await;
    assert!(left.len() == 25 && left.iter().all(|job| job.task_id == later.task_id), "{left:?}");
    assert!(desk.cluster.client.job(shown.first_job_id).await.is_err());
}

async fn reloading_repeats_nothing(desk: &Desk) {
    let (cluster, browser) = (&desk.cluster, &desk.browser);
    cluster.queue("AFTER").await;
    let plan = Plan { after: vec![cluster.submit_array(task("AFTER"), 1).await.task_id], ..Plan::default() };
    let later = cluster.client.submit(Submission::new(task("AFTER")).array(1).plan(plan)).await.unwrap();
    let (page, state) = (format!("/task/{}", later.task_id), async || cluster.job(later.first_job_id).await.state);
    desk.open(&page).await;
    desk.press("Hold", "Hold 1 job?").await;
    browser.run("document.querySelector('#reason').value = 'wrong <b>geometry'").await;
    desk.press("Hold 1 job", "Done: 1 job changed").await;
    desk.finds("/tasks?q=state:held", "td .state", &["held"]).await;
    desk.finds(&page, "h1 + p .state", &["held"]).await;
    assert!(desk.texts(".notice").await[0].contains("1 job on hold (wrong <b>geometry)"));

    desk.press("Release", "Release 1 job?").await;
    desk.press("Release 1 job", "Done: 1 job changed").await;
    browser.reload().await;
    assert_eq!((&*browser.heading().await, &*state().await), ("Done: 1 job changed", "waiting"));
    // A repeated release would end this hold.
    cluster.act(Selector { tasks: vec![later.task_id], ..Selector::default() }, Action::Hold(Hold::default())).await;
    browser.reload().await;
    browser.back().await;
    browser.shows("Release 1 job?").await;
    assert_eq!(state().await, "throttled");
}

async fn failures_follow_retries_and_deletions(desk: &Desk) {
    desk.cluster.queue("GROUPS").await;
    for (jobs, error) in [(130, "timeout"), (7, "declined"), (2, "corrupt")] {
        desk.fail("GROUPS", error, jobs, error).await;
    }
    let (page, errors) = ("/queue?name=GROUPS", "/errors?q=queue:GROUPS");
    desk.finds(errors, "td.number a", &["130", "7", "2", "139", "139"]).await;
    desk.numbers_lead_to_their_jobs(page, "#failed a", 139).await;
    desk.press("Retry", "Retry 130 jobs?").await;
    assert!(!desk.texts("main").await[0].contains("input file"), "these jobs have none");
    desk.press("Retry 130 jobs", "Done: 130 jobs changed").await;
    let mut session = desk.cluster.session("wn1").await;
    let leases = take(&mut session, "GROUPS", 130).await;
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    desk.open(page).await;
    desk.press("Delete", "Delete 7 jobs?").await;
    desk.press("Delete 7 jobs", "Done: 7 jobs deleted").await;

    desk.numbers_lead_to_their_jobs(page, "#failed a", 2).await;
    for path in [page, errors, "/", "/history?q=queue:GROUPS&by=error"] {
        desk.open(path).await;
        let links = "return [...document.querySelectorAll('a[href^=\"/job/\"]')].map(a => a.pathname)";
        let links: Vec<String> = serde_json::from_value(desk.browser.run(links).await).unwrap();
        assert!(!links.is_empty(), "{path}");
        for link in links {
            assert_eq!(desk.site.page(&link).await.code, 200, "{link} on {path}");
        }
    }
}

async fn a_delayed_task_has_nothing_to_retry(desk: &Desk) {
    desk.cluster.queue("LATER").await;
    let spec = TaskSpec { not_before_ms: now_ms() + 5 * 3_600_000 + 1_800_000, ..task("LATER") };
    desk.open(&format!("/task/{}", desk.cluster.submit_array(spec, 2).await.task_id)).await;
    assert_eq!(desk.texts("main form button").await, ["Hold", "Start", "Priority", "Kill"]);
    assert!(desk.texts(".notice").await[0].contains("starts in 5h "));
    desk.press("Priority", "Change the priority").await;
    desk.browser.run("document.querySelector('#value').value = 7").await;
    desk.press("Continue", "Set the priority of 2 jobs to 7?").await;
    desk.press("Set the priority of 2 jobs to 7", "Done: 2 jobs changed").await;
    let jobs = desk.cluster.list(Selector { queue: "LATER".into(), ..Selector::default() }, 9).await;
    assert_eq!(jobs.iter().map(|job| job.priority).collect::<Vec<_>>(), [7, 7]);
}

async fn a_schedule_is_paused_and_resumed(desk: &Desk) {
    let (client, spec) = (&desk.cluster.client, ScheduleSpec::new("leap-day", "0 0 29 2 *"));
    let owner = client.put_schedule(spec, Submission::new(task("LATER")).array(1)).await.unwrap().owner;
    desk.open("/schedules").await;
    for (button, is_paused) in [("Pause", true), ("Resume", false)] {
        desk.press(button, "Schedules").await;
        let schedule = client.schedule("leap-day").owner(&owner);
        until("the schedule has changed", async || schedule.info().await.unwrap().paused == is_paused).await;
    }
    desk.finds("/schedules", "td .state", &["active"]).await;
}

async fn a_phone_shows_whole_tables(desk: &Desk) {
    let faults = "
        const hidden = [...document.querySelectorAll('td, td button')].filter(one => one.getBoundingClientRect().right > innerWidth);
        const isBare = cell => cell.checkVisibility() && !cell.closest('table').tHead.checkVisibility() &&
            ['::before', '::after'].every(side => getComputedStyle(cell, side).content == 'none');
        return [...hidden, ...[...document.querySelectorAll('td.number')].filter(isBare)].map(one => one.outerHTML)";
    desk.browser.set_width(390).await;
    for path in
        ["/queue?name=GROUPS", "/queues", "/schedules", "/failures", "/errors", "/history", "/users", "/cluster"]
    {
        desk.open(path).await;
        assert_eq!(desk.browser.run(faults).await, serde_json::json!([]), "{path}");
    }
}
