//! Requests every HTTP route: the web UI with its exports, the PanDA API and a node's monitoring port.

use super::scene::{SCHEDULE, Scene};
use super::{Replies, source};
use crate::security::raw;
use crate::web::Site;
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Each request to a node needs a TLS handshake, which is slow in a debug build.
const CONCURRENT_REQUESTS: usize = 8;

/// The string literals in a piece of source code.
fn literals(code: &str) -> Vec<&str> {
    code.split('"').skip(1).step_by(2).collect()
}

/// Each piece of code from `start` to the next `end`. There must be one, or else the code has been restructured.
fn pieces<'a>(code: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    let found: Vec<_> = code.split(start).skip(1).filter_map(|rest| rest.split(end).next()).collect();
    assert!(!found.is_empty(), "cannot find the routes: the code no longer contains {start:?}");
    found
}

pub async fn pages(scene: &Scene, site: &Site, secret: &str) -> Replies {
    let (code, mut replies) = (source("ops/src/web/mod.rs"), Replies::new());
    let worker = format!("name={}", scene.cluster.job(scene.jobs[1]).await.worker);
    let queries = ["", "from=first", "name=Q", "name=ann", &worker, "q=scan", "q=error:7", "q=owner:ann&action=kill"];
    for pattern in pieces(&code, "(&Method::GET, [", "]") {
        let route = format!("/{}", pattern.replace(", id", "/{id}").replace(", ", "/").replace('"', ""));
        let ids = if route.starts_with("/task/") { &scene.tasks } else { &scene.jobs };
        let paths: Vec<String> = match route.contains("{id}") {
            true => ids.iter().map(|id| route.replace("{id}", &id.to_string()) + "?").collect(),
            false => queries.iter().map(|query| format!("{route}?{query}")).collect(),
        };
        let mut is_reached = false;
        for path in paths.iter().flat_map(|path| [path.clone(), format!("{path}&json")]) {
            let page = site.page_as(&path, secret).await;
            is_reached |= page.code < 400 || page.code == 403;
            replies.push((format!("GET web{path}"), format!("HTTP {} {}", page.code, page.body)));
        }
        assert!(is_reached, "add a valid query for {route} to {}", file!());
    }
    let history = source("client/proto/src/job/history.rs");
    for column in pieces(pieces(&history, "pub mod column {", "\n}")[0], "&str = \"", "\"") {
        let mut codes = BTreeSet::new();
        for format in ["", "&json", "&csv", "&parquet"] {
            let path = format!("/history?by={column}{format}");
            let page = site.page_as(&path, secret).await;
            codes.insert(page.code);
            replies.push((format!("GET web{path}"), format!("HTTP {} {}", page.code, page.body)));
        }
        assert!(!codes.contains(&403) || codes.len() == 1, "a compressed export of {column} could hide the marker");
    }
    replies
}

pub async fn forms(scene: &Scene, site: &Site, secret: &str) -> Replies {
    let (code, mut replies) = (source("ops/src/web/mod.rs"), Replies::new());
    let routes = pieces(&code, "(&Method::POST, [\"", "\"");
    assert_eq!(routes, ["queue", "schedules", "act"], "add the new form to {}", file!());
    for task in &scene.tasks {
        for action in ["retry", "kill"] {
            let path = format!("/act?q=task:{task}&action={action}");
            let page = site.page_as(&path, secret).await;
            replies.push((format!("GET web{path}"), format!("HTTP {} {}", page.code, page.body)));
        }
        // The rights of whoever confirms count, and not those of the operator who proposes.
        let hold = format!("q=task:{task}&action=hold");
        let result = site.confirm(secret, &site.propose(&site.key, &hold).await).await;
        replies.push((format!("POST web/act {hold}"), format!("HTTP {} {}", result.code, result.body)));
    }
    let forms = [
        ("/queue", "name=GRID&action=pause".to_owned()),
        ("/schedules", format!("name={SCHEDULE}&of=ann&action=pause")),
    ];
    for (path, form) in forms {
        let reply = site
            .ask("POST", path, &[&format!("Authorization: Bearer {secret}"), "Accept: application/json"], &form)
            .await;
        replies.push((format!("POST web{path} {form}"), format!("HTTP {} {}", reply.code, reply.body)));
    }
    replies
}

pub async fn monitoring(scene: &Scene, token: &str) -> Replies {
    let code = source("node/src/serve/pages.rs");
    let requests = pieces(&code, ".route(\"", "\"").into_iter().map(|path| (path.to_owned(), None));
    send(scene, &scene.cluster.nodes.http_addrs()[0], token, requests.collect()).await
}

pub async fn panda(scene: &Scene, token: &str, verb: &str) -> Replies {
    let mut calls = Vec::new();
    for route in pieces(&source("node/panda/src/lib.rs"), ".route(\"", "\"") {
        match route.split_once('{').map_or(route, |(prefix, _)| prefix) {
            "/api/v1/" => calls.extend(current_calls(scene, verb)),
            "/server/panda/" => calls.extend(old_calls(scene)),
            prefix => calls.extend([&*scene.file, "Q.all.json"].map(|name| (format!("{prefix}{name}"), json!({})))),
        }
    }
    let request = |(path, arguments): (String, Value)| match verb {
        "GET" => (format!("{path}?{}", query(&arguments)), None),
        _ => (path, Some(arguments.to_string())),
    };
    send(scene, &scene.cluster.nodes.panda_addrs()[0], token, calls.into_iter().map(request).collect()).await
}

/// The calls of `/api/v1` with this verb, for each job and task.
fn current_calls(scene: &Scene, verb: &str) -> Vec<(String, Value)> {
    let (code, mut calls) = (source("node/panda/src/calls/v1.rs"), Vec::new());
    let other_verb = if verb == "GET" { " Post," } else { " Get," };
    let rows = pieces(pieces(&code, "static CALLS", "];")[0], " row(", " row(");
    for row in rows.into_iter().filter(|row| !row.contains(other_verb) && !row.contains("NotServed")) {
        let words = literals(row);
        // A call that declares its arguments refuses others.
        let usual = if words[0] == "pilot" { "job_id job_ids job_status site_name" } else { "dn" };
        let taken = words.get(2).copied().unwrap_or(usual);
        for (at, (job, task)) in scene.jobs.iter().zip(scene.tasks.iter().cycle()).enumerate() {
            let filters = if at == 0 { json!({"userName": "ann"}) } else { json!({"jediTaskID": task}) };
            let mode = if words[0] == "task" { json!("soft") } else { json!(true) };
            let mut arguments = json!({
                "job_id": job, "job_ids": [job], "task_id": task, "task_id_list": [task], "filters": filters,
                "include_parameters": true, "dn": "ann", "site_name": "Q", "job_status": "running",
                "file_name": scene.file, "priority": 900, "attribute_name": "ramCount", "value": 2000, "increase": 1,
                "command": "tail x", "mode": mode, "site": "R", "share": "Undefined", "reassign_running_jobs": false,
            });
            arguments.as_object_mut().unwrap().retain(|name, _| taken.split(' ').any(|taken| taken == name));
            calls.push((format!("/api/v1/{}/{}", words[0], words[1]), arguments));
        }
    }
    calls
}

fn old_calls(scene: &Scene) -> Vec<(String, Value)> {
    let code = source("node/panda/src/calls/old.rs");
    let ids = scene.jobs.iter().map(u64::to_string).collect::<Vec<_>>().join(" ");
    let arguments = json!({"ids": ids, "jobId": scene.jobs[1], "state": "running", "siteName": "Q", "dn": "ann"});
    let names = literals(pieces(&code, "pub async fn handle", "\n}")[0]);
    let names = names.into_iter().filter(|name| !name.contains([' ', '/', '=']));
    names.map(|name| (format!("/server/panda/{name}"), arguments.clone())).collect()
}

fn query(arguments: &Value) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in arguments.as_object().unwrap() {
        let value = value.get(0).unwrap_or(value);
        query.append_pair(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    query.finish()
}

/// Gets each path, or posts its JSON if it has any.
async fn send(scene: &Scene, address: &str, token: &str, requests: BTreeSet<(String, Option<String>)>) -> Replies {
    let ca = &scene.cluster.nodes.credentials().unwrap().ca;
    let replies = stream::iter(requests).map(|(path, json)| async move {
        let reply = match &json {
            None => raw::get(ca, address, &path, Some(token)).await,
            Some(json) => raw::post(ca, address, &path, json, Some(token)).await,
        };
        assert_ne!(reply.code, 401, "{path}: {reply:?}");
        let verb = if json.is_some() { "POST" } else { "GET" };
        (format!("{verb} {path} {}", json.unwrap_or_default()), format!("HTTP {} {}", reply.code, reply.body))
    });
    replies.buffered(CONCURRENT_REQUESTS).collect().await
}
