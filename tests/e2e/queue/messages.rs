//! Messages when a task ends, and the list of what has ended, for programs that follow it.

use crate::common::{Cluster, eventually, failure, program, refusal, report, result, run, take, task, until};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use moso_client::Code;
use moso_client::v1::{NotifyRequest, Outcome, Selector};
use moso_local::LocalOptions;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

/// A web hook that is overloaded at first. Returns its address, and what it is told: an id in the head, and JSON.
async fn hook() -> (String, UnboundedReceiver<(String, Value)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (send, told)) = (format!("http://{}", listener.local_addr().unwrap()), unbounded_channel());
    tokio::spawn(async move {
        for number in 0.. {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let (mut line, mut fields) = (String::new(), BTreeMap::new());
            while stream.read_line(&mut line).await.unwrap() > 2 {
                let (name, value) = line.trim().split_once(' ').unwrap();
                fields.insert(name.to_lowercase(), value.to_owned());
                line.clear();
            }
            assert!(fields["post"].starts_with("/secret "), "{fields:?}");
            let mut body = vec![0; fields["content-length:"].parse().unwrap()];
            stream.read_exact(&mut body).await.unwrap();
            let code = if number == 0 { "503 Busy" } else { "204 Thanks" };
            stream.write_all(format!("HTTP/1.1 {code}\r\n\r\n").as_bytes()).await.unwrap();
            send.send((fields.remove("idempotency-key:").unwrap(), serde_json::from_slice(&body).unwrap())).unwrap();
        }
    });
    (address, told)
}

/// Takes mail over TLS only, and for a password. Returns its address, its certificate, and the mails.
async fn mail_server() -> (String, String, UnboundedReceiver<String>) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()).into();
    let builder = ServerConfig::builder_with_provider(Arc::new(moso_tls::provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let tls = TlsAcceptor::from(Arc::new(builder.with_single_cert(vec![made.cert.der().clone()], key).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (send, mails) = unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut mail, mut line) = (BufReader::new(stream), String::new(), String::new());
            for (answer, next) in [("220 here", "EHLO"), ("250-here\r\n250 STARTTLS", "STARTTLS"), ("220 go on", "")] {
                stream.write_all(format!("{answer}\r\n").as_bytes()).await.unwrap();
                if !next.is_empty() {
                    stream.read_line(&mut line).await.unwrap();
                    let command = std::mem::take(&mut line);
                    assert_eq!(command.split_whitespace().next(), Some(next), "nothing else comes in plain text");
                }
            }
            let mut stream = BufReader::new(tls.accept(stream.into_inner()).await.unwrap());
            let mut is_text = false;
            while stream.read_line(&mut line).await.unwrap_or(0) > 0 {
                mail += &line;
                let answer = match line.trim_end() {
                    _ if line.starts_with("EHLO") => "250-here\r\n250 8BITMIME",
                    "." => "250 sent",
                    _ if is_text => "",
                    "DATA" => "354 go on",
                    _ => "250 well",
                };
                is_text = (is_text || line.starts_with("DATA")) && answer != "250 sent";
                if !answer.is_empty() {
                    let _ = stream.write_all(format!("{answer}\r\n").as_bytes()).await;
                }
                line.clear();
            }
            // The text is encoded.
            let (head, text) = mail.split_once("\r\n\r\n").unwrap();
            let text: String = text.lines().take_while(|line| *line != ".").collect();
            let text = String::from_utf8(BASE64_STANDARD.decode(text).unwrap()).unwrap();
            send.send(format!("{head}\n{text}")).unwrap();
        }
    });
    (format!("smtp://moso:secret@localhost:{port}"), made.cert.pem(), mails)
}

#[tokio::test]
async fn people_and_programs_are_told_when_a_task_ends() {
    let ((hook, mut told), (server, certificate, mut mails)) = (hook().await, mail_server().await);
    let trusted = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&trusted, certificate).unwrap();
    let env = [
        ("MOSO_NODE_NOTIFY", format!("{hook}, @example.org")),
        ("MOSO_NODE_MAIL_SERVER", server),
        ("MOSO_NODE_MAIL_FROM", "moso@example.org".to_owned()),
        ("SSL_CERT_FILE", trusted.path().to_str().unwrap().to_owned()),
    ];
    let env = env.map(|(key, value)| (key.to_owned(), value)).to_vec();
    let cluster = Cluster::start_with(LocalOptions { env, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let submit = async |target: &str| {
        let mut command = Command::new(program("moso"));
        command.args(["--connect", &cluster.nodes.addrs()[0], "submit", "--queue", "Q", "--max-attempts", "1"]);
        command.args(["--output", "json", "--notify", target, "--notify", "ann@example.org", "--", "simulate"]);
        run(&mut command).await
    };
    submit("http://127.0.0.1:1/").await.refused(&["not to http://127.0.0.1:1", "notify"]);
    let ready = async || {
        let reply = submit(&format!("{hook}/secret")).await;
        (reply.code == Some(0)).then(|| reply.json()["task_id"].as_u64().unwrap())
    };
    // The cluster has to learn that all its nodes know messages.
    let id = eventually("a task is submitted", ready).await;
    let mut session = cluster.session("w").await;
    let leases = take(&mut session, "Q", 1).await;
    report(&mut session, vec![failure(&leases[0], 7, "no disk")]).await;

    let (first, second) = (told.recv().await.unwrap(), told.recv().await.unwrap());
    assert_eq!(first, second, "a message that did not arrive is sent again with the same id");
    assert_eq!(first.1["text"], format!("Task {id}: failed (1 failed)"));
    assert_eq!((&first.1["task"]["task_id"], &first.1["task"]["name"]), (&id.into(), &"simulate".into()));
    let mail = mails.recv().await.unwrap();
    let login = format!("AUTH PLAIN {}", BASE64_STANDARD.encode("\0moso\0secret"));
    for part in [&login, "RCPT TO:<ann@example.org>", &format!("Subject: Task {id}: failed"), "Name: simulate"] {
        assert!(mail.contains(part), "{part}: {mail}");
    }
    let noted = async || {
        let request = NotifyRequest { task_id: id, ..NotifyRequest::default() };
        let notices = cluster.client.notify(request).await.unwrap().notices;
        notices.len() == 2 && notices.iter().all(|notice| notice.told == "failed" && notice.error.is_empty())
    };
    until("the cluster knows that both were told", noted).await;

    // It runs again, and its next end is told.
    let selector = Selector { tasks: vec![id], ..Selector::default() };
    cluster.client.retry(selector).await.unwrap();
    let leases = take(&mut session, "Q", 1).await;
    report(&mut session, vec![result(&leases[0], Outcome::Finished)]).await;
    let third = told.recv().await.unwrap();
    assert_eq!(
        (third.1["text"].as_str().unwrap(), third.0 == first.0),
        (&*format!("Task {id}: done (1 finished)"), false)
    );

    let foreign = NotifyRequest { task_id: id, targets: vec!["ann@elsewhere.example".into()], stop: false };
    assert_eq!(refusal(cluster.client.notify(foreign).await).0, Code::Forbidden);
}

#[tokio::test]
async fn a_message_says_why_a_task_waits_too_long() {
    let (hook, mut told) = hook().await;
    let env = vec![("MOSO_NODE_NOTIFY".to_owned(), hook.clone())];
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, env, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    cluster.set("task_wait_s", 1).await;
    let task_id = cluster.submit_array(task("Q"), 1).await.task_id;
    cluster
        .client
        .notify(NotifyRequest { task_id, targets: vec![format!("{hook}/secret")], stop: false })
        .await
        .unwrap();
    let (first, again) = (told.recv().await.unwrap(), told.recv().await.unwrap());
    let text = first.1["text"].as_str().unwrap();
    assert!(
        first == again && ["ready (1 activated)", "for a long time", "worker"].iter().all(|part| text.contains(part)),
        "{text}"
    );
    let mut session = cluster.session("w").await;
    let leases = take(&mut session, "Q", 1).await;
    report(&mut session, vec![result(&leases[0], Outcome::Finished)]).await;
    assert_eq!(told.recv().await.unwrap().1["text"], format!("Task {task_id}: done (1 finished)"));
}

/// A relay that confirms a mail only when the test says so. For each mail it sends the means to do that.
async fn slow_relay() -> (String, UnboundedReceiver<oneshot::Sender<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, (send, mails)) = (format!("smtp://{}", listener.local_addr().unwrap()), unbounded_channel());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let send = send.clone();
            tokio::spawn(async move {
                stream.write_all(b"220 here\r\n").await?;
                let (mut lines, mut is_text) = (BufReader::new(stream).lines(), false);
                while let Some(line) = lines.next_line().await? {
                    if line == "." {
                        let (confirm, confirmed) = oneshot::channel();
                        send.send(confirm).unwrap();
                        let _ = confirmed.await;
                    } else if is_text {
                        continue;
                    }
                    is_text = line == "DATA";
                    lines.get_mut().write_all(if is_text { b"354 text\r\n" } else { b"250 fine\r\n" }).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    (url, mails)
}

#[tokio::test]
async fn a_slow_relay_gets_a_mail_once_and_delays_no_web_hook() {
    let ((hook, mut calls), (relay, mut mails)) = (hook().await, slow_relay().await);
    let env = [
        ("MOSO_NODE_NOTIFY", format!("{hook}, @example.org")),
        ("MOSO_NODE_MAIL_SERVER", relay),
        ("MOSO_NODE_MAIL_FROM", "moso@example.org".to_owned()),
    ];
    let env = env.map(|(key, value)| (key.to_owned(), value)).to_vec();
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, env, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let task_id = cluster.submit_array(task("Q"), 1).await.task_id;
    let mut session = cluster.session("w").await;
    let leases = take(&mut session, "Q", 1).await;
    report(&mut session, vec![result(&leases[0], Outcome::Finished)]).await;
    let notify = async |targets: &[&str]| {
        let targets = targets.iter().map(|target| (*target).to_owned()).collect();
        cluster.client.notify(NotifyRequest { task_id, targets, stop: false }).await.ok()
    };
    eventually("the target is added", async || notify(&["ann@example.org"]).await).await;
    let confirm = eventually("the mail comes", async || mails.try_recv().ok()).await;
    // Longer than the time limit of a web hook.
    let delay = tokio::time::sleep(Duration::from_secs(11));
    notify(&[&format!("{hook}/secret")]).await.unwrap();
    for call in ["the web hook is called", "the web hook is called again"] {
        eventually(call, async || calls.try_recv().ok()).await;
    }
    delay.await;
    confirm.send(()).unwrap();
    let all_arrived = async || notify(&[]).await.unwrap().notices.iter().all(|notice| notice.told == "done");
    until("the cluster knows that both have arrived", all_arrived).await;
    assert!(mails.try_recv().is_err(), "the mail is sent once");
}

/// Numbers and ends of what `moso watch` prints.
async fn watched(cluster: &Cluster, more: &[&str]) -> Vec<(u64, u64)> {
    let mut command = Command::new(program("moso"));
    command.args(["--connect", &cluster.nodes.addrs().join(","), "watch", "--since", "1h", "--once"]).args(more);
    let printed = run(&mut command).await;
    assert_eq!(printed.code, Some(0), "{printed:?}");
    let ends = printed.stdout.lines().map(|line| {
        let end: Value = serde_json::from_str(line).unwrap();
        let id = end.get("job_id").unwrap_or(&end["task_id"]);
        (id.as_u64().unwrap(), end["ended_ms"].as_u64().unwrap())
    });
    ends.collect()
}

#[tokio::test]
async fn programs_follow_what_ends_from_any_point() {
    const BATCH: usize = 100;
    let mut cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("place");
    let cursor = ["--cursor", file.to_str().unwrap()];
    let (mut ended, mut seen) = (Vec::new(), Vec::new());
    for round in 0..4 {
        cluster.submit_array(task("Q"), BATCH as u32 * 2).await;
        let mut session = cluster.session("w").await;
        for _ in 0..2 {
            let leases = take(&mut session, "Q", BATCH).await;
            ended.extend(leases.iter().map(|lease| lease.job_id));
            report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
        }
        session.close().await.unwrap();
        if round % 2 == 0 {
            seen.extend(watched(&cluster, &cursor).await);
        } else {
            // Other replicas know the place as well.
            cluster.kill_and_restart(round).await;
        }
    }
    let all = async || {
        seen.extend(watched(&cluster, &cursor).await);
        seen.len() >= ended.len()
    };
    until("all ends are seen", all).await;
    let mut jobs: Vec<u64> = seen.iter().map(|(job, _)| *job).collect();
    jobs.sort_unstable();
    ended.sort_unstable();
    assert_eq!(jobs, ended, "each job is seen once");
    assert_eq!(watched(&cluster, &["--tasks"]).await.len(), 4);
}
