//! Asks a task's source for files: its parameters, Rucio, or the reports of its parent's jobs.

use super::Purpose;
use crate::http::reply::Refusal;
use crate::job::body::TaskBody;
use crate::job::input::files::{self, Found};
use crate::job::input::{rule, turn};
use crate::job::needs::Defaults;
use crate::job::params::{self, Item, Params, TaskParams, name_of};
use crate::job::select::{self, LOST};
use crate::rucio::inputs::{Listed, Wanted};
use crate::service::PandaService;
use crate::service::queues::near_of;
use moso_proto::TaskId;
use moso_queue::leader::admission::check;
use moso_queue::leader::feeding::{Delivery, FeedState, ParentState, Turn};
use moso_queue::records::plan::feed::{InputFile, List, SourceState, Trigger};
use moso_rucio::near::{self, Site};
use serde_json::Value;

/// All that a turn reads from outside.
#[derive(Default)]
struct Gathered {
    /// The parameters, with the files of the inputs that were listed.
    lists: Params,
    listed: Listed,
    /// The new outputs of the parent, if the task reads its reports.
    outputs: Option<Vec<Value>>,
    /// The end of the primary list: at least what is not split, and what may have been found again.
    known: Vec<InputFile>,
    /// The task's supplies, if the secondary inputs have been listed. Empty the first time.
    supplies: Option<Vec<(u16, Vec<InputFile>)>>,
    is_last: bool,
    /// The parent may not have written anything yet, so that neither files nor datasets need to exist.
    awaits_parent: bool,
}

impl PandaService {
    /// Computes a turn, and notes for the owner. `lists` are the task's parameters, whose lists the body may lack. `task`
    /// is not used before the first turn has been recorded.
    pub(crate) async fn next_turn(
        &self,
        task: u64,
        body: &mut TaskBody,
        lists: Params,
        state: &FeedState,
    ) -> Result<(Turn, Vec<String>), Refusal> {
        let gathered = self.gather(task, body, lists, state).await?;
        // New jobs are compared with the first one.
        self.load_task_files(task, body, Vec::from_iter(0..state.jobs.min(1)), Purpose::Names).await?;
        let sites = self.usable_sites(&body.site, body).await;
        let defaults = Defaults::of(&self.view());
        let may_bring = self.catalogue.is_some() && state.jobs == 0 && gathered.is_last;
        let (mut own, state) = (body.clone(), state.clone());
        // A long list takes seconds, and on a small machine this thread also answers heartbeats.
        let computed = tokio::task::spawn_blocking(move || {
            let (mut turn, notes) = gathered.split(&mut own, &state, &defaults)?;
            prefer(&mut turn, &sites, may_bring);
            Ok::<_, Refusal>((own, turn, notes))
        });
        let (own, turn, notes) = computed.await.map_err(|error| Refusal::temporary(error.to_string()))??;
        *body = own;
        Ok((turn, notes))
    }

    async fn gather(&self, task: u64, body: &TaskBody, lists: Params, state: &FeedState) -> Result<Gathered, Refusal> {
        let (asked, item) = (TaskParams::of(&body.params), params::primary(&body.params));
        let parent = state.parent.as_ref().filter(|_| body.source.is_some_and(|source| source.reads_parent));
        let may_grow = asked.run_until_closed || state.parent.as_ref().is_some_and(|parent| !parent.has_ended);
        let awaits_parent = body.source.is_some_and(|source| source.has_parents_counts)
            && state.parent.as_ref().is_some_and(|parent| !parent.has_ended || parent.unread.end == 0);
        // This comes before the listing, which could otherwise miss the last files.
        let (is_listed, is_last) =
            match (&self.catalogue, item.filter(|item| !item.contains_key("files")).map(Item::of)) {
                _ if parent.is_some() => (false, !may_grow),
                (Some(catalogue), Some(item)) if awaits_parent && !catalogue.exists(&item).await? => {
                    (false, state.parent.as_ref().is_some_and(|parent| parent.has_ended))
                }
                (Some(catalogue), Some(item)) if may_grow => (true, catalogue.is_closed(&item).await?),
                _ => (true, true),
            };
        // A retry of the parent, or a reload of the input, may have added secondary files that belong to the new primary ones.
        let (supplies, trigger) = (&state.feed.lists.supplies, state.feed.trigger);
        let needs_supplies = supplies.is_empty() || is_last && trigger != Trigger::ParentsOutput;
        let mut gathered = Gathered { is_last, awaits_parent, ..Gathered::default() };
        if is_listed || needs_supplies {
            gathered.lists = self.lengthen(lists).await?;
        }
        if let Some(catalogue) = self.catalogue.as_ref().filter(|_| is_listed) {
            let wanted = Wanted {
                primary: true,
                secondary: false,
                may_be_empty: !is_last || state.jobs > 0 || awaits_parent,
                in_detail: asked.respect_lb || asked.order_by_lb,
                awaits_counts: !is_last
                    && rule::declared_events(&asked).is_none()
                    && rule::of(body, 0).limits.needs_counts(),
            };
            gathered.listed = catalogue.list(&mut gathered.lists, wanted).await?;
        }
        let has_nothing = awaits_parent && trigger == Trigger::ParentsEnd && params::inputs(&gathered.lists).is_empty();
        if needs_supplies && !has_nothing {
            if let Some(catalogue) = &self.catalogue {
                let listed =
                    catalogue.list(&mut gathered.lists, Wanted { secondary: true, ..Wanted::default() }).await?;
                gathered.listed.notes.extend(listed.notes);
                gathered.listed.replaced.extend(listed.replaced);
            }
            let known = gathered.supplies.insert(Vec::new());
            for supply in supplies {
                known.push((supply.input, self.input_files(task, List::Secondary, supply.files.clone()).await?));
            }
        }
        if let Some((parent, item)) = parent.zip(item) {
            gathered.outputs = Some(self.parent_outputs(parent, item).await?);
        }
        let known = if parent.is_some() { state.unsplit() } else { 0..state.feed.lists.files };
        gathered.known = self.input_files(task, List::Primary, known).await?;
        Ok(gathered)
    }

    /// The parent's unread files that are in the datasets of this input.
    async fn parent_outputs(&self, parent: &ParentState, item: &Params) -> Result<Vec<Value>, Refusal> {
        let (mut unread, mut outputs) = (parent.unread.clone(), Vec::new());
        while !unread.is_empty() {
            let page = self.node.final_outputs(TaskId(parent.id), unread.clone()).await?;
            for (finished, job) in self.specs_of(&page).await?.iter().zip(&page.jobs) {
                for mut file in files::outputs_for(item, finished) {
                    file[STORAGE] =
                        file["destinationSE"].as_str().map_or_else(|| self.endpoint(&job.queue), str::to_owned).into();
                    outputs.push(file);
                }
            }
            unread.start += page.jobs.len() as u32;
        }
        Ok(outputs)
    }
}

/// The key for where an output of the parent was written.
const STORAGE: &str = "storage";

impl Gathered {
    fn split(
        mut self,
        body: &mut TaskBody,
        state: &FeedState,
        defaults: &Defaults,
    ) -> Result<(Turn, Vec<String>), Refusal> {
        let (rng, lists, is_last) = (&mut rand::rng(), &state.feed.lists, self.is_last);
        if let Some(outputs) = self.outputs.as_mut().filter(|_| state.feed.trigger == Trigger::ParentsEnd) {
            outputs.sort_by_cached_key(|file| (file["dataset"].to_string(), name_of(file)));
        }
        let mut found = self.outputs.as_ref().map_or_else(|| params::inputs(&self.lists), |all| all.iter().collect());
        // A file of an open dataset may still be on its way to its first storage.
        found.retain(|file| is_last || file.get(LOST).is_none());
        let storages = |file: &Value| match file[STORAGE].as_str().filter(|storage| !storage.is_empty()) {
            Some(storage) => vec![storage.to_owned()],
            None => self.listed.storages(file).to_vec(),
        };
        let (count, known) = (found.len(), if self.outputs.is_some() { &[][..] } else { &self.known });
        let replaced = &self.listed.replaced;
        let files = files::primary(
            body,
            Found { files: found, storages: &storages, listed: lists.files, known, replaced },
            rng,
        )?;
        let secondary = match self.supplies {
            None => Vec::new(),
            Some(known) if known.is_empty() => files::secondary(&self.lists, rng)?,
            Some(known) => files::grown_supplies(known, &files::secondary(&self.lists, rng)?, replaced)?,
        };
        let unsplit = self.known.split_off(self.known.len() - state.unsplit().len());
        let turn = turn::split(body, state, unsplit, Delivery { files, secondary, is_last }, defaults)?;
        let is_empty = turn.commit.source == SourceState::Complete && state.jobs + turn.commit.jobs == 0;
        if is_empty && !self.awaits_parent && self.outputs.is_none() && rule::has_primary(&body.params) {
            select::check_primary(&params::primary(&body.params).map(Item::of).unwrap_or_default(), count, 0)?;
        }
        self.listed.notes.extend(turn::notes(body, &turn, defaults));
        Ok((turn, self.listed.notes))
    }
}

/// Lets the new jobs prefer the sites that have their files.
fn prefer(turn: &mut Turn, sites: &[Site], may_bring: bool) {
    let (files, base) = turn.files();
    let storages: Vec<&[String]> = files.iter().map(|file| &file.storages[..]).collect();
    let jobs: Vec<_> =
        turn.slices.iter().map(|job| (job.files.start - base) as usize..(job.files.end - base) as usize).collect();
    let preference = near::prefer(sites, &jobs, &storages, may_bring);
    if let Ok(near) = check::near(near_of(&preference), turn.commit.jobs) {
        (turn.commit.near, turn.commit.transfer) =
            (near, preference.bring_to.map(|to| (to.into(), preference.brought)));
    }
}
