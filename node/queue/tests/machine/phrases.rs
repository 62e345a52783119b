//! The lines of the golden scripts for workflows, notifications and blobs: `task VERB [NUMBER] [FIELD=VALUE]...`.
//!
//! ```text
//! task submit array=3 build=true merge=2 partial=true parent=2 any_end=true registers=true key=k unique_below=1
//!             files="a,b" notify="x,y" quota=2, and the fields of `submit`. merge and parent give the size of batches
//!             watch=60 close=true. watch gives the pause in seconds
//! task found 1 jobs=2 by=9 attempt=1 replaces=old body=new
//! task kill 1                    also finish, hold, release, retry, move to=2, priority to=7: with all its jobs
//! task amend 1 step=build again=true retry=true memory=2000 queue=2 priority=7 body=new files="a,b" unwatch=true
//!              outdated=2        the new body makes the first two jobs stale
//! task drop 1 jobs=2 replaced="0" excluded="3"    positions; ended_ms=5 names another end than the last
//! task limit 1 to=3              changes what `submit max_running=2` has set; also task rank 1 to=1
//! task redo 1 job=2              runs a finished job of this step again, or without `job` the stale ones
//! task remade 1 output=0 round=1 the parent remakes an output
//! task parent 1 jobs=3; task parent_ended 1 jobs=3 succeeded=false incomplete=true; task set_back 1
//! task submit sliced=work        or merge: this step reads slices
//! task grouped 1 jobs=0 new=4 add="0+2,1+3"      groups of outputs; without `new`: keep="0:1" for retried jobs
//! task sliced 1 step=merge at="0,15,30" examined=3 enough=true      slices between these events; an output has ten
//! task registered 1 jobs="1,3,0" closed=true error=down refused=taken
//! task notify 1 add="x,y" stop=true; task notified 1 to=x event=1 error=down
//! task forget before=10s
//! task erase                     an empty deletion of ended jobs
//! task put name=a owner=ann content=1 bytes=300000 quota=1000000 upload=b chunk=0; task delete name=a
//! task chunk name=a n=1
//! ```

use crate::language::{Fields, List, Time, submission, submit};
use crate::leader::{act_on_whole, update};
use crate::scripts::START_MS;
use crate::store::Store;
use bytes::Bytes;
use moso_proto::TaskState;
use moso_proto::step::Role;
use moso_queue::Machine;
use moso_queue::records::blob::{Blob, BlobChange};
use moso_queue::records::command::{
    Action, Amend, Command, Extend, Input, MergeOptions, ParentOptions, RetryCommand, StepChange, Submit,
    SubmitWorkflow, Update, WorkflowOptions,
};
use moso_queue::records::dropped::Dropping;
use moso_queue::records::plan::Dropped;
use moso_queue::records::ranges::Ranges;
use moso_queue::records::retention::RetentionCommand;
use moso_queue::records::workflow::groups::{Group, GroupSource, Grouped};
use moso_queue::records::workflow::slices::{Cursor, Slice, Sliced, Slicing};
use moso_queue::records::workflow::{FINISH_CODE, Outputs, fingerprint};
use std::error::Error;

type Built<T> = Result<T, Box<dyn Error>>;

/// What a line is read against.
pub struct Context<'a> {
    pub machine: &'a Machine,
    pub store: &'a Store,
    pub now_ms: u64,
    /// The number of a submission.
    pub number: u64,
}

impl Fields {
    fn text(&mut self, name: &str) -> Box<str> {
        self.0.remove(name).unwrap_or_default().into()
    }

    fn texts(&mut self, name: &str) -> Built<Vec<Box<str>>> {
        Ok(self.take(name, List::default())?.0.into_iter().map(Into::into).collect())
    }

    /// near="2:A,3:A+B,1:": two jobs prefer A, three A or B, and one nothing
    fn runs(&mut self, name: &str) -> Built<Vec<(u32, Box<str>)>> {
        let run = |run: &str| -> Built<(u32, Box<str>)> {
            let (jobs, storages) = run.split_once(':').ok_or("near=jobs:storages,...")?;
            Ok((jobs.parse()?, storages.replace('+', ",").into()))
        };
        self.texts(name)?.iter().map(|text| run(text)).collect()
    }

    fn positions(&mut self, name: &str) -> Built<Ranges> {
        self.texts(name)?.iter().map(|at| Ok(at.parse().map(|at: u32| at..at + 1)?)).collect()
    }

    pub fn maybe<T: std::str::FromStr<Err: Error + 'static>>(&mut self, name: &str) -> Built<Option<T>> {
        Ok(self.0.remove(name).map(|text| text.parse()).transpose()?)
    }
}

impl Context<'_> {
    pub fn build(&self, verb: &str, task: u64, mut fields: Fields) -> Built<Command> {
        let (machine, store) = (self.machine, self.store);
        let act = |action| act_on_whole(machine, task, action);
        let command = match verb {
            "submit" => return self.workflow(fields),
            "kill" => act(Action::Kill(9)),
            "finish" => act(Action::Finish(FINISH_CODE)),
            "hold" => act(Action::Hold("".into())),
            "release" => act(Action::Release),
            "retry" => act(Action::Retry(1)),
            "move" => act(Action::Move(fields.take("to", 0)?)),
            "priority" => act(Action::Priority(fields.take("to", 0)?)),
            "amend" => {
                let retry = fields.take("retry", false)?;
                store.amendment(machine, task, retry, amend(&mut fields)?).ok_or("no such task")?
            }
            "found" => {
                let by_watch = Some((fields.take("by", 0)?, fields.take("attempt", 1)?));
                let amend = Some(Box::new(Amend { by_watch, replaces: replaced(&mut fields), ..Amend::default() }));
                let (submission, jobs) = (submission(self.now_ms, self.number), fields.take("jobs", 1)?);
                let body = fields.text("body").into_string().into();
                Command::Extend(Box::new(Extend { submission, jobs, body, amend, ..store.extension(machine, task) }))
            }
            "parent" => {
                let seen = Outputs { jobs: fields.take("jobs", 0)?, last_ms: 0, succeeded: fields.maybe("succeeded")? };
                update(Update::Parent { task, seen: Some(seen) })
            }
            "extend" => {
                let if_ended_with = fields.maybe("if_ended_with")?;
                let amend = Some(Box::new(Amend { near: fields.runs("near")?, if_ended_with, ..Amend::default() }));
                let (submission, jobs) = (submission(self.now_ms, self.number), fields.take("jobs", 1)?);
                Command::Extend(Box::new(Extend { submission, jobs, amend, ..store.extension(machine, task) }))
            }
            "drop" => {
                let extend = store.extension(machine, task);
                let ended_ms =
                    fields.take("ended_ms", extend.ended.as_ref().map_or(0, |ended| ended.0.task.ended_ms))?;
                let jobs = Dropped { replaced: fields.positions("replaced")?, excluded: fields.positions("excluded")? };
                let amend = Amend { dropping: Some(Box::new(Dropping { ended_ms, jobs })), ..Amend::default() };
                let (submission, jobs) = (submission(self.now_ms, self.number), fields.take("jobs", 0)?);
                Command::Extend(Box::new(Extend { submission, jobs, amend: Some(Box::new(amend)), ..extend }))
            }
            "arrived" => {
                update(Update::Arrived { task, waits_from: fields.maybe("waits_from")?, files: 0, note: "".into() })
            }
            "arrived_ahead" => {
                update(Update::ArrivedAhead { task, jobs: vec![(fields.take("from", 0)?, fields.take("to", 0)?)] })
            }
            _ if let Some(setting) = crate::policy::parse_setting(verb, &mut fields)? => {
                update(Update::Set { task, setting })
            }
            "parent_ended" => {
                let succeeded = Some(fields.take("succeeded", true)?);
                let seen = Outputs { jobs: fields.take("jobs", 0)?, last_ms: 0, succeeded };
                update(match fields.take("incomplete", false)? {
                    true => Update::ParentEndedIncomplete { round: machine.rounds(), task, seen },
                    false => Update::ParentEnded { round: machine.rounds(), task, seen },
                })
            }
            "resume" => {
                let amend = Some(Box::new(Amend { follows_on: true, ..Amend::default() }));
                let (round, actor) = (machine.rounds(), "moso".into());
                Command::Retry(Box::new(RetryCommand { round, task, actor, amend, ..RetryCommand::default() }))
            }
            "redo" => store.remake(machine, task, fields.maybe("job")?)?,
            "remade" => {
                let (output, round) = (fields.take("output", 0)?, fields.take("round", 1)?);
                store.mark_stale(machine, task, output, round).ok_or("nothing to mark")?
            }
            "grouped" => update(Update::Grouped { task, grouped: grouped(&mut fields)? }),
            "sliced" => update(sliced(task, &mut fields)?),
            "set_back" => update(Update::Parent { task, seen: None }),
            "registered" => {
                let jobs: Vec<u32> = fields.texts("jobs")?.iter().map(|n| n.parse()).collect::<Result<_, _>>()?;
                let (closed, error) = (fields.take("closed", false)?, fields.text("error"));
                update(Update::Registered {
                    task,
                    jobs: jobs[..].try_into()?,
                    closed,
                    error,
                    refused: fields.text("refused"),
                })
            }
            "notify" => store.notify(machine, task, fields.take("stop", false)?, fields.texts("add")?),
            "notified" => {
                let (address, event, error) = (fields.text("to"), fields.take("event", 1)?, fields.text("error"));
                let state = machine.notices(task).and_then(|notices| notices.state).unwrap_or(TaskState::Done);
                update(Update::Notified { task, address, event, state, is_final: error.is_empty(), error })
            }
            "erase" => {
                Command::Retention(Box::new(RetentionCommand::Delete { round: machine.rounds(), tasks: Vec::new() }))
            }
            "forget" => store.forget(machine, fields.take("before", Time(u64::MAX))?.0),
            _ => Command::Blobs(Box::new(self.blobs(verb, &mut fields)?)),
        };
        fields.end()?;
        Ok(command)
    }

    fn workflow(&self, mut fields: Fields) -> Built<Command> {
        let (has_build, merge) = (fields.take("build", false)?, fields.maybe("merge")?);
        let (watch, has_close) = (fields.maybe("watch")?, fields.take("close", false)?);
        let any_end = fields.take("any_end", false)?;
        let options = WorkflowOptions {
            key: fields.text("key"),
            unique_below: fields.maybe("unique_below")?,
            note: fields.text("note"),
            files: fields.texts("files")?,
            notify: fields.texts("notify")?,
            merge: MergeOptions { batch: merge.unwrap_or(0), partial: fields.take("partial", false)? },
            watch_s: watch.unwrap_or(0),
            parent: fields.maybe("parent")?.map(|batch| ParentOptions { task: 7, batch, any_end }),
            registers: fields.take("registers", false)?,
            quota: fields.take("quota", 100)?,
            grows_to: fields.take("grows_to", 0)?,
            input: Input {
                near: fields.runs("near")?,
                brought_to: fields.text("brought_to"),
                brought: fields.maybe("only")?.map(|job: u32| (job, job + 1)).into_iter().collect(),
            },
        };
        let sliced = fields.0.remove("sliced").and_then(|name| Role::named(&name));
        let mut work = submit(fields, self.now_ms, self.number)?;
        let step = Submit { plan: None, max_failed: 0, max_running: 0, ..work.clone() };
        let (build, mut merge) = (has_build.then(|| step.clone()), merge.map(|_| step.clone()));
        let (watch, close) = (watch.map(|_| step.clone()), has_close.then_some(step));
        if let Some(role) = sliced {
            let step = merge.as_mut().filter(|_| role == Role::Merge).unwrap_or(&mut work);
            step.plan.get_or_insert_default().progress.slicing = Some(Box::default());
        }
        Ok(Command::SubmitWorkflow(Box::new(SubmitWorkflow { work, build, merge, watch, close, options })))
    }

    fn blobs(&self, verb: &str, fields: &mut Fields) -> Built<BlobChange> {
        let (name, quota) = (fields.text("name"), fields.take("quota", u64::MAX)?);
        let swap = |names: &[&str], add| self.store.swap(self.machine, names, add, quota);
        let chunk = |content, n| (content, n, Bytes::from_static(b"chunk"));
        Ok(match verb {
            "put" => {
                let content = submission(START_MS, fields.take("content", 1)?);
                let (owner, bytes) = (fields.take("owner", "ann".to_owned())?.into(), fields.take("bytes", 5)?);
                let blob = Blob { name: name.clone(), owner, content, bytes, ..Blob::default() };
                let change = swap(&[&name, &fields.text("upload")], Some(blob));
                BlobChange { chunk: fields.maybe("chunk")?.map(|n| chunk(content, n)), ..change }
            }
            "chunk" => {
                let blob = self.store.blob(&name).ok_or("no such blob")?;
                BlobChange { chunk: Some(chunk(blob.content, fields.take("n", 0)?)), ..swap(&[&name], Some(blob)) }
            }
            "delete" => swap(&[&name], None),
            other => return Err(format!("no verb {other}").into()),
        })
    }
}

/// Each output needs 1,024 MiB of disk.
fn grouped(fields: &mut Fields) -> Built<Grouped> {
    let group = |text: &str| -> Built<Group> {
        let outputs: Vec<u32> = text.split('+').map(str::parse).collect::<Result<_, _>>()?;
        let disk_mib = 1_024 * outputs.len() as u32;
        Ok(Group { outputs: outputs.iter().map(|&n| n..n + 1).collect(), writer: 0, disk_mib })
    };
    let mut kept = Vec::new();
    for text in fields.texts("keep")? {
        let (position, outputs) = text.split_once(':').ok_or("`keep` needs POSITION:OUTPUTS")?;
        kept.push((position.parse()?, group(outputs)?));
    }
    let added = fields.texts("add")?.iter().map(|text| group(text)).collect::<Built<_>>()?;
    let source = fields.maybe("new")?.map_or(GroupSource::Retried(kept), GroupSource::New);
    Ok(Grouped { jobs: fields.take("jobs", 0)?, added, source })
}

fn sliced(task: u64, fields: &mut Fields) -> Built<Update> {
    let at: Vec<u32> = fields.texts("at")?.iter().map(|event| event.parse()).collect::<Result<_, _>>()?;
    let cursor = |event: u32| Cursor { output: event / 10, event: (event % 10).into(), ..Cursor::default() };
    let slice = |ends: &[u32]| Slice { start: cursor(ends[0]), end: ends[1].div_ceil(10), ..Slice::default() };
    let next = cursor(*at.last().ok_or("`at` is missing")?);
    let to =
        Slicing { next, examined: fields.take("examined", next.output)?, has_enough: fields.take("enough", false)? };
    let sliced = Sliced { from: cursor(at[0]), slices: at.windows(2).map(slice).collect(), to };
    Ok(Update::Sliced { task, role: Role::named(&fields.text("step")).unwrap_or(Role::Work), sliced })
}

fn amend(fields: &mut Fields) -> Built<Amend> {
    let change = StepChange {
        role: Role::named(&fields.text("step")),
        body: fields.text("body").into_string().into(),
        queue: fields.take("queue", 0)?,
        priority: fields.maybe("priority")?,
        cores: fields.take("cores", 0)?,
        memory_mib: fields.take("memory", 0)?,
        disk_mib: fields.take("disk", 0)?,
        again: fields.take("again", false)?,
        ..StepChange::default()
    };
    let files = Some(fields.texts("files")?).filter(|files| !files.is_empty());
    let (replaces, ends_watch) = (replaced(fields), fields.take("unwatch", false)?);
    let outdated = (0..fields.take("outdated", 0_u32)?).into();
    Ok(Amend { steps: vec![change], files, replaces, ends_watch, outdated, ..Amend::default() })
}

fn replaced(fields: &mut Fields) -> Option<u64> {
    fields.0.remove("replaces").map(|body| fingerprint(body.as_bytes()))
}
