//! `moso login` at a real provider, and the renewal of its tokens.

use super::contexts::{User, ca};
use crate::common::{self, Cluster, Program, Run, eventually, http, until};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A provider, and a cluster that accepts its tokens. Anna's group makes her an operator and a worker.
pub struct Site {
    pub cluster: Cluster,
    provider: String,
    _running: (Program, TempDir),
}

impl Site {
    pub async fn start(login: Value) -> Site {
        let mut running = crate::common::oidc_provider().await;
        let issuer = running.line().await.trim().to_owned();
        let (provider, folder) = (issuer.strip_prefix("http://").unwrap().to_owned(), tempfile::tempdir().unwrap());
        let [keys, issuers] = ["keys.json", "issuers.json"].map(|name| folder.path().join(name));
        std::fs::write(&keys, http::get(&provider, "/jwks").await.body).unwrap();
        let trusted = json!([{
            "issuer": issuer, "audience": [login["client_id"]], "keys": keys, "login": login,
            "operator_groups": ["/anna"], "worker_groups": { "/anna": ["*"] },
        }]);
        std::fs::write(&issuers, trusted.to_string()).unwrap();
        let env = vec![("MOSO_NODE_TOKEN_ISSUERS".to_owned(), issuers.to_str().unwrap().to_owned())];
        let options = LocalOptions { nodes: 1, shards: 1, secure: true, env, ..LocalOptions::default() };
        Site { cluster: Cluster::start_with(options).await, provider, _running: (running, folder) }
    }

    pub async fn behave(&self, behaviour: Value) {
        let query: String = form_urlencoded::byte_serialize(behaviour.to_string().as_bytes()).collect();
        assert_eq!(http::get(&self.provider, &format!("/test/set?{query}")).await.code, 200);
    }

    /// The provider's requests in which this field has this value.
    pub async fn seen(&self, field: &str, value: &str) -> Vec<Value> {
        let all = http::get(&self.provider, "/test/seen").await.json();
        all.as_array().unwrap().iter().filter(|request| request[field] == value).cloned().collect()
    }

    async fn codes(&self) -> Vec<String> {
        let requests = self.seen("path", "/device/auth").await;
        requests.iter().filter_map(|request| Some(request["user_code"].as_str()?.to_owned())).collect()
    }

    /// Runs a program that logs in, and confirms its code under this name, or denies it without one.
    pub async fn confirm(&self, command: &mut tokio::process::Command, name: &str) -> Run {
        let before = self.codes().await.len();
        let mut ended = Box::pin(Program::start(command).end());
        let code = tokio::select! {
            run = &mut ended => panic!("it has not asked for a code: {run:?}"),
            code = eventually("it asks for a code", async || self.codes().await.get(before).cloned()) => code,
        };
        let page = http::get(&self.provider, &format!("/test/answer?code={code}&user={name}")).await;
        assert_eq!(page.body.contains("Success"), !name.is_empty(), "{page:?}");
        let run = ended.await;
        assert!(format!("{}{}", run.stdout, run.stderr).contains(&code), "{run:?}");
        run
    }

    fn line(&self) -> String {
        format!("login {} --ca {} --output json", self.cluster.nodes.addrs()[0], ca(&self.cluster))
    }

    async fn log_in(&self, user: &User, name: &str) -> Run {
        self.confirm(&mut user.command(&self.line()), name).await
    }

    async fn renewals(&self) -> usize {
        self.seen("grant_type", "refresh_token").await.len()
    }
}

#[needs(oidc)]
#[tokio::test]
async fn a_login_at_the_provider_brings_roles_unless_it_is_denied_or_late() {
    let (site, anna) = (Site::start(json!({ "client_id": "cli" })).await, User::new());
    site.log_in(&anna, "").await.refused(&["denied"]);
    site.behave(json!({ "codeSeconds": 2 })).await;
    anna.run(&site.line()).await.refused(&["expired", "log in again"]);
    anna.run(&format!("{} --provider other", site.line())).await.refused(&[&site.provider]);
    assert_eq!(anna.json("context").await, json!([]));

    site.behave(json!({ "codeSeconds": 600 })).await;
    let login = site.log_in(&anna, "anna").await.json();
    assert_eq!((&login["user"], &login["renews"]), (&json!("anna"), &json!(true)));
    anna.json("queue create Q").await;
    assert_eq!(site.renewals().await, 0);
    // Without a host, the same context gets another user.
    site.confirm(&mut anna.command("login --output json"), "bob").await.json();
    anna.run("queue create R").await.refused(&["bob"]);
    assert_eq!(anna.run("logout").await.stderr, "");
    assert_eq!(site.seen("path", "/token/revocation").await.len(), 1);
}

#[needs(oidc)]
#[tokio::test]
async fn a_login_gives_a_strict_and_busy_provider_what_it_demands() {
    let site = Site::start(json!({ "client_id": "with-secret", "client_secret": "ab+cd/ef=" })).await;
    site.behave(json!({ "strict": true, "errors": ["down", "slow_down"] })).await;
    let run = site.log_in(&User::new(), "anna").await;
    assert!(run.json()["renews"] == true && run.stderr.contains("rejected the scopes"), "{run:?}");
    let asked = site.seen("path", "/token").await;
    assert_eq!(asked[1]["error"], "slow_down");
    assert!(asked[2]["ms"].as_u64().unwrap() - asked[1]["ms"].as_u64().unwrap() >= 6_000, "{asked:?}");
}

#[needs(oidc)]
#[tokio::test]
async fn programs_share_a_rotating_refresh_token_until_the_provider_ends_the_login() {
    let (site, anna) = (Site::start(json!({ "client_id": "cli" })).await, User::new());
    // The nodes accept each token for 16 s.
    site.behave(json!({ "tokenSeconds": 4, "lagSeconds": 18 })).await;
    site.log_in(&anna, "anna").await.json();
    let first_ends_ms = common::now_ms() + 17_000;
    anna.json("queue create Q").await;
    let _worker = Program::start(&mut anna.command("worker --queue Q"));
    std::fs::write(anna.at("job"), format!("until [ -e {:?} ]; do sleep 0.1; done", anna.at("go"))).unwrap();
    let submit = format!("submit --queue Q --max-attempts 1 --wait -- sh {}", anna.at("job").display());
    let waiting = Program::start(&mut anna.command(&submit));
    until("the first token has expired", async || {
        futures::future::join_all((0..3).map(|_| anna.json("tasks"))).await;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        common::now_ms() > first_ends_ms
    })
    .await;
    // The long commands go on by themselves, also when the provider was down.
    site.behave(json!({ "errors": ["down", "down"] })).await;
    let before = site.renewals().await;
    until("they renew the token", async || site.renewals().await >= before + 2).await;
    std::fs::write(anna.at("go"), "").unwrap();
    let run = waiting.end().await;
    assert!(run.code == Some(0) && run.stdout.contains("1 finished"), "{run:?}");
    assert_eq!(site.seen("error", "invalid_grant").await, [] as [Value; 0]);

    site.behave(json!({ "errors": ["invalid_token"] })).await;
    until("the login has ended", async || anna.json("context").await[0]["renews"] == false).await;
    let revoke = json!({ "tokens_from_s": common::now_ms() / 1_000 });
    site.cluster.client.put_object("user", "anna", &revoke, None).await.unwrap();
    let refused = async || Some(anna.run("tasks").await).filter(|run| run.code != Some(0));
    eventually("her token is refused", refused).await.refused(&["is no longer valid", "moso login"]);

    // The worker has waited, and takes the new login.
    site.behave(json!({ "tokenSeconds": 3_600, "lagSeconds": 0 })).await;
    site.log_in(&anna, "anna").await.json();
    assert_eq!(anna.run("submit --queue Q --wait -- true").await.code, Some(0));
}

#[needs(oidc)]
#[tokio::test]
async fn a_token_that_the_nodes_refuse_is_renewed_at_once() {
    let (site, anna) = (Site::start(json!({ "client_id": "cli" })).await, User::new());
    // As if this machine's clock had stood still: by the nodes', the token has nearly expired.
    site.behave(json!({ "lagSeconds": 3_600 + 14 })).await;
    site.log_in(&anna, "anna").await.json();
    site.behave(json!({ "lagSeconds": 0, "errors": ["down"] })).await;
    until("the token is renewed", async || {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        anna.json("tasks").await;
        site.renewals().await == 1
    })
    .await;
}
