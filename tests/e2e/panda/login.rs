//! `prun` logs its user in at the cluster's provider.

use super::client::{Venv, task_id};
use super::{QUEUE, pilots};
use crate::common::{Program, until};
use crate::login::device::Site;
use crate::security::raw;
use moso_needs::needs;
use serde_json::json;
use tokio::process::Command;

#[needs(panda, oidc)]
#[tokio::test]
async fn prun_logs_in_by_the_device_flow_and_renews_its_token() {
    let (venv, site) = tokio::join!(Venv::make(), Site::start(json!({ "client_id": "cli" })));
    site.cluster.queue_with(QUEUE, pilots()).await;
    let (address, ca) = (&site.cluster.nodes.panda_addrs()[0], &site.cluster.nodes.credentials().unwrap().ca);
    let is_alive = async || raw::get(ca, address, "/api/v1/system/is_alive", None).await.code == 200;
    until("the node serves PanDA's programs", is_alive).await;
    let certificates = tempfile::tempdir().unwrap();
    std::fs::copy(ca, certificates.path().join("ca.pem")).unwrap();
    Program::start(Command::new("openssl").arg("rehash").arg(certificates.path())).end().await;
    let prun = |dataset: &str| {
        // It asks whether the user has logged in.
        let mut python = venv.command(address, "python");
        let line = format!("echo y | prun --exec true --noBuild --site {QUEUE} --outDS {dataset}");
        python.args(["-c", "import os, sys; os.execvp('sh', ['sh', '-c', sys.argv[1]])", &line]);
        for name in ["PANDA_URL", "PANDA_URL_SSL", "PANDACACHE_URL"] {
            python.env(name, format!("https://{address}/server/panda"));
        }
        python.env_remove("PANDA_AUTH_ID_TOKEN").env("X509_CERT_DIR", certificates.path());
        python
    };
    // It renews a token that has less than five minutes left.
    site.behave(json!({ "tokenSeconds": 200 })).await;
    let first = site.confirm(&mut prun("user.anna.one"), "anna").await;
    let second = Program::start(&mut prun("user.anna.two")).end().await;
    for run in [first, second] {
        let task = task_id(&run).unwrap_or_else(|| panic!("{run:?}"));
        assert_eq!(site.cluster.task(task).await.owner, "anna");
    }
    let asked = site.seen("path", "/device/auth").await;
    assert!(asked.len() == 1 && asked[0]["scope"].as_str().unwrap().contains("wlcg.groups"), "{asked:?}");
    assert!(!site.seen("grant_type", "refresh_token").await.is_empty());
}
