//! Creates and updates queues from CRIC's JSON, and keeps what operators have set.

use super::cric::{self, Entry};
use super::site::{self, Change, Imported, Site};
use super::{unsupported, values};
use crate::format::text::{self, plain};
use anyhow::{Context as _, Result, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use moso_client::Client;
use moso_proto::object::{Queue, QueueState, kind};
use moso_proto::pool::{Patterns, is_pool};
use serde::Serialize;
use std::collections::BTreeSet;

/// Queues that are read or written at the same time.
const AT_ONCE: usize = 16;
/// Begins the reason of a state that an import has set.
const REASON: &str = "imported: ";

/// As the options of `moso queue import`.
pub struct QueueImport {
    pub source: String,
    pub only: Option<String>,
    pub drain_missing: bool,
    pub dry_run: bool,
}

/// What the import does to one queue.
#[derive(Debug, Serialize)]
pub struct Row {
    pub queue: String,
    /// created, changed, unchanged, missing or skipped.
    pub outcome: &'static str,
    pub changes: Vec<Change>,
    pub notes: Vec<String>,
    /// Fields that have no effect on which jobs the queue gets.
    pub unsupported: Vec<String>,
    /// The queue after the import, if that differs.
    #[serde(skip)]
    pub after: Option<Site>,
}

impl QueueImport {
    pub async fn run(&self, client: &Client) -> Result<Vec<Row>> {
        let entries = cric::load(&self.source).await.with_context(|| format!("cannot import {}", self.source))?;
        let only = self.only.as_deref().unwrap_or("*");
        let patterns = Patterns::new(&only.to_ascii_uppercase().replace(' ', ""));
        if !entries.keys().any(|name| patterns.have(name)) {
            bail!("no queue in {} matches {only:?}: it has {}", self.source, text::counted(entries.len(), "queue"));
        }
        // Such as a server's error. All queues would count as missing.
        if let Some((name, Err(why))) = entries.first_key_value().filter(|_| entries.values().all(Result::is_err)) {
            bail!(
                "nothing was changed, because {} has no valid queue: for example, {name:?} is invalid: {}",
                self.source,
                plain(why)
            );
        }
        let present = client.find_objects::<Queue>(kind::QUEUE).await?.into_iter().map(|(name, _)| name);
        let mut names: BTreeSet<String> =
            present.filter(|name| !is_pool(name)).chain(entries.keys().cloned()).collect();
        names.retain(|name| patterns.have(name));
        let each: Vec<_> = names.iter().map(|name| self.one(client, name, entries.get(name))).collect();
        let rows: Vec<Option<Row>> = futures::stream::iter(each).buffered(AT_ONCE).try_collect().await?;
        Ok(rows.into_iter().flatten().collect())
    }

    /// Imports one queue. `None`: it is not the source's, and never was.
    async fn one(&self, client: &Client, name: &str, entry: Option<&Result<Entry, String>>) -> Result<Option<Row>> {
        let row = |outcome, notes| Row {
            queue: name.to_owned(),
            outcome,
            changes: Vec::new(),
            notes,
            unsupported: Vec::new(),
            after: None,
        };
        let entry = match entry {
            Some(Err(why)) => return Ok(Some(row("skipped", vec![why.clone()]))),
            entry => entry.and_then(|entry| entry.as_ref().ok()),
        };
        let before = Site::read(client, name).await?;
        if entry.is_none() && before.imported.is_none() {
            return Ok(None);
        }
        let import = |site: &Site| match entry {
            Some(entry) => merged(site, entry),
            None if self.drain_missing => drained(site),
            None => site.clone(),
        };
        let mut after = import(&before);
        if let Err(why) = values::check_size(&after.stored_data()) {
            return Ok(Some(row("skipped", vec![why])));
        }
        if !self.dry_run {
            let changed = before.clone().change(client, |site| Ok(import(site))).await;
            after = changed.with_context(|| format!("cannot import {name}; it is safe to run the import again"))?;
        }
        let changes = after.changes(&before);
        let outcome = match entry {
            None => "missing",
            Some(_) if !before.exists() => "created",
            Some(_) if changes.is_empty() => "unchanged",
            Some(_) => "changed",
        };
        let notes = entry.map(|entry| notes(&after, entry)).unwrap_or_default();
        let ignored = after.data.iter().filter(|(field, value)| unsupported::is_ignored(field, value));
        let unsupported = ignored.map(|(field, _)| field.clone()).collect();
        Ok(Some(Row {
            changes,
            unsupported,
            after: (!before.exists() || after != before).then_some(after),
            ..row(outcome, notes)
        }))
    }
}

/// Whether an operator has taken the queue out of service.
fn has_own_state(queue: &Queue) -> bool {
    queue.state != QueueState::Online && !queue.reason.starts_with(REASON)
}

fn set_state(queue: &mut Queue, state: QueueState, why: &str) {
    let reason = if state == QueueState::Online { String::new() } else { format!("{REASON}{why}") };
    (queue.state, queue.until_ms, queue.reason) = (state, 0, reason);
}

/// The queue with what the source says, except where an operator has said otherwise.
fn merged(site: &Site, entry: &Entry) -> Site {
    let mut site = site.clone();
    // Before the first import, all fields are an operator's.
    let mut imported = site.imported.take().unwrap_or_else(|| Imported { state: None, own: site.data.clone() });
    site.data.retain(|field, _| imported.own.contains_key(field));
    for (field, value) in &entry.data {
        site.data.entry(field).or_insert_with(|| value.clone());
    }
    imported.own.iter_mut().for_each(|(field, value)| *value = entry.data.get(field).cloned().unwrap_or_default());
    let state = entry.state.or(imported.state).unwrap_or_default();
    if has_own_state(&site.queue) {
        // Once the operator has resumed it, it follows the source again.
        imported.state = None;
    } else if site.queue.state != QueueState::Online || imported.state != Some(state) {
        // A queue that an operator has put online stays so until the source's state changes.
        set_state(&mut site.queue, state, "the source says so");
        imported.state = Some(state);
    }
    site.imported = Some(imported);
    site
}

fn drained(site: &Site) -> Site {
    let mut site = site.clone();
    if !has_own_state(&site.queue) && site.queue.state != QueueState::Offline {
        set_state(&mut site.queue, QueueState::Brokeroff, "the source no longer has it");
    }
    site
}

/// Where the queue differs from the source.
fn notes(site: &Site, entry: &Entry) -> Vec<String> {
    let own = site.imported.iter().flat_map(|imported| &imported.own);
    let differs = own.filter(|(field, source)| !source.is_null() && site.data.get(*field) != Some(*source));
    let fields = differs.map(|(field, source)| {
        format!(
            "keeps the locally set {field} (the source has \
         {:.40})",
            source.to_string()
        )
    });
    let state = entry.state.filter(|state| *state != site.queue.state);
    let state =
        state.map(|state| format!("stays {} (the source has {})", site::state(site.queue.state), site::state(state)));
    state.into_iter().chain(fields).chain(entry.doubts.iter().cloned()).collect()
}
