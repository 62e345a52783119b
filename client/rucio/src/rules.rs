//! Rules, without which Rucio keeps no file.

use crate::Rucio;
use crate::error::Result;
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The comment by which moso knows its rules for outputs.
const FOR_OUTPUTS: &str = "keeps the outputs of a moso task";

/// Rucio's task to keep a dataset at a site.
#[derive(Debug, Deserialize)]
pub struct Rule {
    pub rse_expression: String,
    /// `OK` once all files are there.
    pub state: String,
    pub error: Option<String>,
    #[serde(rename = "locks_ok_cnt")]
    pub files_there: u64,
    #[serde(default, rename = "locks_replicating_cnt")]
    pub files_on_their_way: u64,
    #[serde(default, rename = "locks_stuck_cnt")]
    pub files_stuck: u64,
    id: String,
    comments: Option<String>,
    expires_at: Option<String>,
}

impl Rucio {
    pub async fn rules(&self, scope: &str, name: &str) -> Result<Vec<Rule>> {
        self.get(&["dids", scope, name, "rules"], &[]).await
    }

    /// Lets Rucio copy a dataset to a site and keep it there for some time. The rule may exist already.
    pub async fn bring(&self, scope: &str, name: &str, rse: &str, keep: Duration) -> Result<()> {
        self.add_rule(scope, name, json!({ "rse_expression": rse, "lifetime": keep.as_secs() })).await
    }

    /// Makes sure that a rule keeps the files of a dataset which are written at this site. One rule names all such
    /// sites, so that each file stays where it is. A lasting rule of somebody else does as well.
    pub async fn keep(&self, scope: &str, name: &str, rse: &str) -> Result<()> {
        let rules = self.rules(scope, name).await?.into_iter();
        let (own, others): (Vec<_>, Vec<_>) = rules.partition(|rule| rule.comments.as_deref() == Some(FOR_OUTPUTS));
        let mut sites: BTreeSet<&str> = own.iter().flat_map(|rule| rule.rse_expression.split('|')).collect();
        if !sites.insert(rse) || others.iter().any(|rule| rule.expires_at.is_none()) {
            return Ok(());
        }
        let sites = sites.into_iter().collect::<Vec<_>>().join("|");
        let rule = json!({ "rse_expression": sites, "grouping": "NONE", "comment": FOR_OUTPUTS });
        self.add_rule(scope, name, rule).await?;
        for earlier in own {
            // Not every account may delete its rules. The earlier one then brings a second copy, which does no harm.
            let url = self.address(&["rules", &earlier.id], &[])?;
            let _ = self.call(Method::DELETE, url, Some(&json!({ "purge_replicas": false }))).await;
        }
        Ok(())
    }

    /// Lets Rucio copy all present and future files of a dataset to a site, and keep them there. The rule may exist
    /// already.
    pub async fn deliver(&self, scope: &str, name: &str, rse: &str) -> Result<()> {
        self.add_rule(scope, name, json!({ "rse_expression": rse, "comment": "destination of a moso task" })).await
    }

    async fn add_rule(&self, scope: &str, name: &str, mut rule: Value) -> Result<()> {
        rule["account"] = self.account().await?;
        (rule["dids"], rule["copies"]) = (json!([{ "scope": scope, "name": name }]), 1.into());
        self.make(&["rules", ""], &rule).await
    }

    /// The account that new rules belong to.
    pub(crate) async fn account(&self) -> Result<Value> {
        Ok(match self.settings.find("account") {
            Some(account) => account.into(),
            None => {
                let url = self.address(&["accounts", "whoami"], &[])?;
                self.call(Method::GET, url, None).await?.json::<Value>().await?["account"].take()
            }
        })
    }
}
