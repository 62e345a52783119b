//! Finds and checks the files of a new task, and stores their list.

use super::FileTask;
use crate::chain::{self, Written};
use crate::environment::{self, limits, script};
use crate::error::{Error, Result, blocking};
use crate::find::{absolute, search};
use crate::location::{Input, Location};
use crate::manifest::{self, Source};
use crate::overwrite::replaced;
use crate::parameters::Row;
use crate::split::Jobs;
use crate::steps::Merge;
use crate::streams::{Names, Streams};
use crate::target::{Target, Targets};
use crate::{bundle, check, locality, placeholders, stamp, storage, watch};
use moso_client::{Client, Command, Replaced, StagedCommand, v1};
use moso_proto::object::kind::QUEUE;
use moso_rucio::near::Site;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// Maximum number of extra outputs of a job, and of characters in their labels. They are in the manifest's first line.
const EXTRA_OUTPUTS_MAX: usize = 16;
const LABEL_CHARS_MAX: usize = 32;

/// The files of a task, found and checked.
#[derive(Default)]
pub(super) struct Files {
    /// None for a follower, to which the cluster adds them.
    pub jobs: Arc<Jobs>,
    pub targets: Targets,
    /// The tags of the workers that see the files of the work, and those of the merge.
    pub tags: BTreeSet<String>,
    pub merge_tags: BTreeSet<String>,
    /// The outputs that the task makes obsolete, and the tags of the workers that see them.
    pub replaced: Vec<Replaced>,
    pub replaced_tags: BTreeSet<String>,
    pub transfers: Vec<(Location, String)>,
    pub near: Vec<v1::Near>,
}

impl FileTask {
    /// The body of the work, without the names of its stored files. `None`: the body stays as it was given.
    pub(super) fn staged(&self, parent: Option<u64>) -> Result<Option<StagedCommand>> {
        let is_numbered = self.events.is_some() || self.seed.is_some();
        let is_staged = self.has_manifest() || !self.sent.is_empty() || self.build.is_some() || is_numbered;
        let is_staged = is_staged || self.image.is_some() || self.is_here || self.copies_script || self.passes_limits;
        let mut body = match Command::decode(&self.spec.body) {
            Ok(command) if is_staged || self.spec.body_type == Command::BODY_TYPE => StagedCommand::from(command),
            Err(error) if is_staged => return Err(Error::Invalid(error.to_string())),
            _ => return Ok(None),
        };
        (body.uses_build, body.reads_outputs) = (self.build.is_some(), parent.is_some());
        (body.has_extra_outputs, body.overwrites) = (!self.extra_outputs.is_empty(), self.overwrites);
        body.image = self.image.as_deref().map(|image| self.image_for_workers(image)).transpose()?;
        (body.seed, body.events) =
            (self.seed, (self.rule.events > 0).then_some((self.events.unwrap_or(0), self.rule.events)));
        body.fills = placeholders::check_words(&body, !self.inputs.is_empty(), &self.example_row(), &self.targets()?)?;
        body.fills_cwd =
            placeholders::fills_cwd(body.command.cwd.as_deref(), !self.inputs.is_empty(), &self.example_row());
        if self.passes_limits {
            body.limits = limits::current();
        }
        self.add_script(&mut body)?;
        if self.is_here {
            self.inherit(&mut body)?;
        }
        if self.copies_script && body.script.as_ref().is_none_or(|script| script.copy.is_none()) {
            let text = "cannot copy the script: the command must be like `./job.sh` or `python job.py`, and name a \
                        readable script that is at most 36 KiB when compressed. Use --send for others";
            return Err(Error::Invalid(text.into()));
        }
        let has_script = body.script.is_some() || body.is_slurm_array;
        Ok((is_staged || body.fills || body.fills_cwd || has_script).then_some(body))
    }

    /// Makes the jobs run the command's script as it is now, if the command means the same file for them as here.
    fn add_script(&self, body: &mut StagedCommand) -> Result<()> {
        let Some(found) = script::Found::of(&body.command) else { return Ok(()) };
        let has_array = self.array.is_some() || self.parameters.is_some() || !self.inputs.is_empty();
        body.is_slurm_array = found.check_directives(&body.command, has_array)?;
        let recorded = found.record(&body.command);
        let shares_files = self.is_here || body.command.cwd.is_some();
        let is_same_file = match Path::new(&body.command.argv[recorded.position]).is_absolute() {
            // Other files may belong to the software of a site or an image.
            true => found.is_own() || shares_files && self.image.is_none(),
            false => shares_files && self.sent.is_empty() && self.build.is_none(),
        };
        // Each run of a schedule is a new submission, so it reads the file, as with cron.
        body.script = (self.copies_script || is_same_file && !self.is_periodic).then_some(recorded);
        Ok(())
    }

    /// Gives the jobs this process's environment and, unless they have another, its working directory.
    fn inherit(&self, body: &mut StagedCommand) -> Result<()> {
        if body.command.cwd.is_none() && self.sent.is_empty() {
            body.command.cwd = Some(environment::directory()?);
        }
        environment::inherit(body);
        Ok(())
    }

    /// The name by which workers find an image. One that this machine lacks may be on theirs.
    fn image_for_workers(&self, image: &str) -> Result<String> {
        let path = Path::new(image);
        if let Some(place) = bundle::place_of(&self.sent, path) {
            return Ok(format!("./{}", place.display()));
        } else if image.contains("://") && image.starts_with(char::is_alphabetic) || path.is_absolute() {
            return Ok(image.to_owned());
        }
        match std::path::absolute(path).ok().filter(|whole| whole.exists()) {
            Some(whole) => Ok(whole.to_string_lossy().into_owned()),
            None => Err(Error::Invalid(format!(
                "cannot find the container image {image:?}: specify a local file, an absolute path on the workers, or \
                 docker://NAME"
            ))),
        }
    }

    /// The parameters of the first job, which show the words that have values.
    pub(super) fn example_row(&self) -> Row {
        self.parameters.as_ref().map(|parameters| parameters.row(0)).unwrap_or_default()
    }

    /// Stands for what the jobs make, whenever the task is submitted. `inputs`: where they read.
    fn digest(&self, body: &StagedCommand, inputs: &[String], jobs: &Jobs) -> u64 {
        // A list may name other files next time, and one more file changes the groups of all that follow.
        let counts_files = self.rule.files > 1 || inputs.iter().any(|word| word.starts_with('@'));
        let files: Vec<&str> = jobs.inputs.iter().filter(|_| counts_files).map(|input| &*input.path).collect();
        // A link such as `current` may lead to another sample.
        let real = |word: &String| {
            Path::new(word).ancestors().filter(|_| word.starts_with('/')).find_map(|path| path.canonicalize().ok())
        };
        let places: Vec<_> = inputs.iter().filter_map(real).map(|path| path.to_string_lossy().into_owned()).collect();
        let inputs = (inputs, places, stamp::digest(&files), self.rule.files, self.rule.bytes);
        let sent: Vec<_> = self.sent.iter().map(|path| std::path::absolute(path).unwrap_or_default()).collect();
        let sent: Vec<_> = sent.iter().map(|path| path.to_string_lossy()).collect();
        // Stored marks have this digest, so anything else belongs in the variant.
        let Command { argv, env, cwd } = &body.command;
        let mut all = vec![serde_json::json!([argv, env, cwd, inputs, sent, body.seed, body.events]).to_string()];
        all.extend(self.parameters.iter().map(|parameters| parameters.digest().to_string()));
        all.extend(body.image.clone());
        all.extend(body.script.iter().filter(|_| self.copies_script).map(|script| script.digest.to_string()));
        stamp::digest(&all)
    }

    /// Stores the manifest and the bundle in the cluster, and names them in the body.
    pub(super) async fn store(&self, client: &Client, body: &mut StagedCommand, parent: Option<u64>) -> Result<Files> {
        let mut files = Files::default();
        let paths = self.sent.clone();
        let bundle = blocking(move || (!paths.is_empty()).then(|| bundle::pack(&paths)).transpose()).await?;
        if self.has_manifest() {
            let words = self.inputs.iter().filter(|_| parent.is_none()).map(|word| absolute(word));
            let source =
                Source { words: words.collect::<Result<_>>()?, rule: self.rule, is_watched: self.watch.is_some() };
            if self.watch.is_some() && !source.fits() {
                return Err(Error::Invalid(
                    "too many input paths to watch: list them in a file and pass it as @FILE".into(),
                ));
            }
            files = self.prepare(client, body, parent, &source.words).await?;
            let source = Some(source).filter(|source| !source.words.is_empty());
            let manifest = manifest::write(&files.jobs, files.targets.clone(), source);
            body.manifest = Some(client.put_file(manifest).await?.name);
        }
        if let Some(bundle) = bundle {
            body.bundle = Some(client.put_file(bundle).await?.name);
        }
        Ok(files)
    }

    /// Finds and checks the files and the queues that reach them, and creates the folders for outputs.
    async fn prepare(
        &self,
        client: &Client,
        body: &mut StagedCommand,
        parent: Option<u64>,
        words: &[String],
    ) -> Result<Files> {
        let targets = self.targets()?;
        let mut jobs = Jobs::without_inputs(self.array.unwrap_or(1));
        let mut places = words.to_vec();
        if let Some(parameters) = self.parameters.clone() {
            jobs = Jobs { count: parameters.len() as u32, parameters, ..jobs };
        } else if let Some(parent) = parent {
            let written = Written::by(client, parent).await?;
            places.push(written.folder.to_string());
            jobs = written.jobs(self.rule, &targets)?;
        } else if let Some(every) = self.watch {
            watch::check_apart(words, &targets)?;
            watch::check_lists(words).await?;
            jobs.add(watch::settled(search(&self.inputs, self.rule, true).await?, every).await?, self.rule)?;
        } else if !self.inputs.is_empty() {
            chain::check_awaited(client, &self.plan, &self.inputs).await?;
            jobs.add(search(&self.inputs, self.rule, false).await?, self.rule)?;
        }
        let sources = self.sent.iter().chain(&jobs.parameters.file).filter_map(|path| std::path::absolute(path).ok());
        jobs.sources = sources.map(|path| Input::new(path.to_string_lossy(), 0)).collect();
        let writes = targets.output.is_some() || !targets.streams.is_empty();
        let owner =
            if self.spec.owner.is_empty() { client.user().unwrap_or_default() } else { self.spec.owner.clone() };
        body.digest = writes.then(|| self.digest(body, &places, &jobs));
        body.owner_digest = (writes && !owner.is_empty()).then(|| stamp::digest(&[&owner]));
        if writes {
            body.variant = Some(self.variant(body, &jobs, &targets).await?);
        }
        let jobs = Arc::new(jobs);
        check::work(body, &jobs, 0, &targets).await?;
        let task = replaced::Successor { body, owner: &owner, after: &self.plan.after, jobs: &jobs, targets: &targets };
        let replaced = Box::pin(task.find(client)).await?;
        let queues = client.find_objects(QUEUE).await?;
        let tags = locality::tags(&queues, &jobs.inputs, targets.of_work().chain(&targets.of_streams()))?;
        let merged = targets.merged.iter().map(|merged| &merged.target);
        let is_replaced = |target: &&Target| replaced.iter().any(|old| old.folder == target.folder.to_string());
        let replaced_tags = locality::tags(&queues, &[], targets.of_work().chain(merged).filter(is_replaced))?;
        let mut files = Files { tags, replaced, replaced_tags, ..Files::default() };
        if self.watch.is_some() {
            files.tags.extend(locality::tags(&queues, &watch::examples(words), [])?);
        }
        if let (Some(merge), Some(target), Some(merged)) = (&self.merge, &targets.output, &targets.merged) {
            check::merge(&merge.command, &jobs, target, merged)?;
            files.merge_tags = locality::tags(&queues, &[], [target, &merged.target])?;
        }
        if parent.is_none() {
            files.jobs = jobs;
            self.locate(&crate::sites::of(&queues, &self.spec.queue), &mut files).await?;
        }
        files.targets = targets;
        files.targets.of_work().for_each(Target::warn_if_like_a_file);
        for folder in files.targets.folders().chain(files.targets.of_streams().iter().map(|to| &to.folder)) {
            storage::prepare(folder).await?;
        }
        Ok(files)
    }

    /// Finds the storages that have the input of each job, and the datasets that must be copied to one.
    async fn locate(&self, sites: &[Site], files: &mut Files) -> Result<()> {
        let named = self.inputs.iter().filter(|word| !word.starts_with('@')).filter_map(|word| word.parse().ok());
        let datasets: Vec<Location> = named.filter(|place| matches!(place, Location::Rucio { .. })).collect();
        let only = datasets.first().filter(|_| self.inputs.len() == 1);
        let may_bring = !datasets.is_empty() && self.watch.is_none();
        let preference = locality::prefer(sites, (&files.jobs, 0), only, may_bring).await?;
        if let Some(storage) = &preference.bring_to {
            files.transfers = locality::transfers(datasets, storage).await?;
        }
        files.near = locality::near_of(&preference);
        Ok(())
    }

    /// Whether the inputs of two jobs may have the same name, without that being known at the submission.
    fn may_share_names(&self) -> bool {
        let has_folders = |word: &String| {
            word.starts_with('@') || word.rsplit_once('/').is_some_and(|(above, _)| above.contains(['*', '?', '[']))
        };
        self.rule.events > 0 || self.watch.is_some() && (self.inputs.len() > 1 || self.inputs.iter().any(has_folders))
    }

    pub(super) fn targets(&self) -> Result<Targets> {
        let (row, input) = (self.example_row(), [Input::new("x", 0)]);
        let inputs = if self.inputs.is_empty() { &[] } else { &input[..] };
        let example = Names { inputs, parameters: &row, ..Names::default() };
        let streams = Streams::parse(self.stdout.as_deref(), self.stderr.as_deref(), example)?;
        let parse = |text: &String| {
            let mut target = Target::parse(text, !self.inputs.is_empty())?;
            target.check_words(!self.inputs.is_empty(), &row)?;
            if self.may_share_names() && target.name == "{name}" && !text.contains('{') {
                target.name = "{index}.{name}".into();
            }
            Ok::<_, Error>(target)
        };
        let merged = self.merge.as_ref().map(Merge::merged).transpose()?;
        let mut targets =
            Targets { output: self.output.as_ref().map(parse).transpose()?, merged, streams, ..Targets::default() };
        for (label, location) in &self.extra_outputs {
            let is_word = label.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
            let why = if !is_word || !(1..=LABEL_CHARS_MAX).contains(&label.len()) {
                format!("a label must have 1 to {LABEL_CHARS_MAX} lowercase letters, digits or underscores")
            } else if targets.extra.insert(label.clone(), parse(location)?).is_some() {
                "another output already has this label".to_owned()
            } else if targets.extra.len() > EXTRA_OUTPUTS_MAX {
                format!("the maximum is {EXTRA_OUTPUTS_MAX}; have each job write a directory instead")
            } else {
                continue;
            };
            return Err(Error::Invalid(format!("cannot add the extra output {label:?}: {why}")));
        }
        Ok(targets)
    }
}
