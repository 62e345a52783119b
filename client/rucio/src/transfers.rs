//! Copies of input files for a site.
//!
//! Each file gets a rule of its own, so that only what jobs read is copied, and the account needs no scope for datasets.
//! Rucio's rules are the only record of what is on its way: whoever asks can go on where another has stopped, and all
//! nodes and workers share one limit for a site.

use crate::Rucio;
use crate::error::Result;
use crate::replicas::{FileName, NAMES_MAX, dids};
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

/// The comment by which moso knows its rules for input.
const FOR_INPUT: &str = "brings the input of a moso task";
/// How long Rucio keeps a copy, s.
const KEPT_S: u64 = 30 * 86_400;

/// How far a file has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    There,
    OnItsWay,
    /// The site's limit is reached.
    Queued,
    /// It will not come soon, for this reason.
    Stuck(String),
}

impl Arrival {
    /// Whether a job gains nothing by waiting for the file.
    pub fn is_settled(&self) -> bool {
        matches!(self, Arrival::There | Arrival::Stuck(_))
    }

    /// How far these files have come, for people. `max`: the storage's limit.
    pub fn summary(all: &[Arrival], storage: &str, max: usize) -> String {
        let count = |wanted: Arrival| all.iter().filter(|arrival| **arrival == wanted).count();
        let mut text = format!("{} of {} files are at {storage}", count(Arrival::There), all.len());
        if let files @ 1.. = count(Arrival::OnItsWay) {
            text += &format!(", {files} in transit");
        }
        if let files @ 1.. = count(Arrival::Queued) {
            text += &format!(", {files} queued (the transfer limit is {max} at a time)");
        }
        let mut stuck =
            all.iter().filter_map(|arrival| if let Arrival::Stuck(why) = arrival { Some(why) } else { None });
        if let Some(why) = stuck.next() {
            text += &format!(", {} cannot be copied ({why})", stuck.count() + 1);
        }
        text
    }
}

#[derive(Deserialize)]
struct FileRule {
    scope: String,
    name: String,
    error: Option<String>,
}

impl Rucio {
    /// Has these files copied to a storage in their order, as far as that keeps at most `max` on their way to it. Returns
    /// how far each has come. A repeat asks only for what is still missing.
    pub async fn bring_files(&self, files: &[FileName], storage: &str, max: usize) -> Result<Vec<Arrival>> {
        let (coming, mut stuck) = (self.input_rules(storage, "R").await?, self.input_rules(storage, "S").await?);
        // Rucio suspends a rule that has been stuck for two weeks.
        stuck.extend(self.input_rules(storage, "U").await?);
        let states = self.states(files).await?;
        let (room, mut asked) = (max.saturating_sub(coming.len()), Vec::new());
        let mut arrival = |file: &FileName| {
            let copies = states.get(file).filter(|copies| copies.values().any(|state| state == "AVAILABLE"));
            let Some(copies) = copies else {
                return Arrival::Stuck(format!("{} is not available at any site", file.1));
            };
            match (copies.get(storage).map(String::as_str), stuck.get(file)) {
                (Some("AVAILABLE"), _) => Arrival::There,
                (_, Some(why)) => Arrival::Stuck(why.clone()),
                (Some("COPYING"), _) => Arrival::OnItsWay,
                _ if coming.contains_key(file) => Arrival::OnItsWay,
                _ if max == 0 => Arrival::Stuck(format!("transfers to {storage} are disabled")),
                _ if asked.len() >= room => Arrival::Queued,
                _ => {
                    asked.push(file.clone());
                    Arrival::OnItsWay
                }
            }
        };
        let arrivals: Vec<Arrival> = files.iter().map(&mut arrival).collect();
        for files in asked.chunks(NAMES_MAX) {
            match self.add_input_rules(files, storage).await {
                // Such as for a lack of quota, which holds for the other files too.
                Err(error) if error.is_final() => {
                    let refused = |arrival: Arrival| match arrival.is_settled() {
                        true => arrival,
                        false => Arrival::Stuck(error.to_string()),
                    };
                    return Ok(arrivals.into_iter().map(refused).collect());
                }
                added => added?,
            }
        }
        Ok(arrivals)
    }

    /// The files that have a rule of moso in this state, each with the rule's error.
    async fn input_rules(&self, storage: &str, state: &str) -> Result<BTreeMap<FileName, String>> {
        let query = [("rse_expression", storage), ("state", state), ("comments", FOR_INPUT)];
        let rules: Vec<FileRule> = self.get(&["rules", ""], &query).await?;
        let why = |error: Option<String>| error.unwrap_or_else(|| "its Rucio rule is stuck".into());
        Ok(rules.into_iter().map(|rule| ((rule.scope, rule.name), why(rule.error))).collect())
    }

    async fn add_input_rules(&self, files: &[FileName], storage: &str) -> Result<()> {
        let account = self.account().await?;
        let rule = |files: &[FileName]| {
            json!({ "dids": dids(files), "account": account, "copies": 1, "rse_expression": storage, "lifetime": KEPT_S,
                "comment": FOR_INPUT })
        };
        match self.call(Method::POST, self.address(&["rules", ""], &[])?, Some(&rule(files))).await {
            // Rucio refuses all rules of a call if one exists.
            Err(error) if error.is_duplicate() => {}
            added => return added.map(drop),
        }
        for file in files.chunks(1) {
            self.make(&["rules", ""], &rule(file)).await?;
        }
        Ok(())
    }
}
