//! Names tasks, finds tasks and queues by their names, and says what a number is if it is not of the kind that was asked for.

use moso_client::{Client, Code, Error};
use moso_proto::object::{Queue, kind::QUEUE};
use moso_proto::pool::is_pool;
use moso_proto::v1::{Selector, TaskView};

/// Names have no index, so only this many of the newest tasks are searched.
pub const SEARCHED: u32 = 9_999;
/// Maximum length of a name that is made from a command, in characters.
const NAME_CHARS_MAX: usize = 64;
/// Programs that run a script, which they read from standard input if they are given none.
const INTERPRETERS: [&str; 9] = ["sh", "bash", "dash", "zsh", "ksh", "python", "python3", "perl", "ruby"];

/// The tasks that match a selector and have this text in their name, in any letter case; the newest first. Also returns
/// whether older ones were not searched.
pub async fn containing(client: &Client, selector: Selector, part: &str) -> Result<(Vec<TaskView>, bool), Error> {
    let (mut tasks, has_older) = client.newest_tasks(selector, SEARCHED).await?;
    let part = part.to_lowercase();
    tasks.retain(|task| task.name.to_lowercase().contains(&part));
    Ok((tasks, has_older))
}

/// The tasks of an owner that have this name, the newest first, or else the one with this key.
pub async fn named(client: &Client, owner: &str, name: &str) -> Result<Vec<TaskView>, Error> {
    let (mut tasks, _) = containing(client, Selector { owner: owner.into(), ..Selector::default() }, name).await?;
    let has_exact = tasks.iter().any(|task| task.name == name);
    tasks.retain(|task| if has_exact { task.name == name } else { task.name.to_lowercase() == name.to_lowercase() });
    if !tasks.is_empty() || owner.is_empty() {
        return Ok(tasks);
    }
    match client.task_with_key(owner, name).await {
        // Not every name can be one.
        Err(error) if matches!(error.code(), Some(Code::Invalid | Code::TooLarge)) => Ok(tasks),
        found => Ok(Vec::from_iter(found?)),
    }
}

/// The name of a queue in its own letter case. One that fits none or several stays as it is, for the cluster to refuse.
pub async fn queue(client: &Client, name: &str) -> String {
    if name.is_empty() || is_pool(name) || !matches!(client.find_object::<Queue>(QUEUE, name).await, Ok(None)) {
        return name.to_owned();
    }
    let mut all = client.find_objects::<Queue>(QUEUE).await.unwrap_or_default();
    all.retain(|(other, _)| other.to_lowercase() == name.to_lowercase());
    all.pop().filter(|_| all.is_empty()).map_or_else(|| name.to_owned(), |(name, _)| name)
}

pub fn not_found(message: String) -> Error {
    Error::Refused { code: Code::NotFound, message }
}

/// Like [`Client::task`], but explains the number of a job.
pub async fn task(client: &Client, id: u64) -> Result<TaskView, Error> {
    match client.task(id).await {
        Err(error) if error.code() == Some(Code::NotFound) => Err(client.job(id).await.map_or(error, |job| {
            not_found(format!(
                "there is no task {id}: that is a job of task {}. Use `moso job {id}` to show it, or --job {id} \
                 to select it",
                job.task_id
            ))
        })),
        found => found,
    }
}

/// Explains why a job was not found, if its number is that of a task.
pub async fn no_job(client: &Client, id: u64, error: Error) -> Error {
    if error.code() != Some(Code::NotFound) {
        return error;
    }
    client.task(id).await.map_or(error, |_| {
        not_found(format!(
            "there is no job {id}: that is a task. Use `moso task {id}` to show it, or `moso jobs --task {id}` to \
             list its jobs"
        ))
    })
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The program, or the script that it runs. Other arguments may be secret, and everybody can see a task's name.
pub fn of_program(argv: &[String]) -> String {
    let name = match argv {
        [program, script, ..] if INTERPRETERS.contains(&file_name(program)) && !script.starts_with('-') => script,
        [program, ..] => program,
        [] => return String::new(),
    };
    file_name(name).chars().take(NAME_CHARS_MAX).collect()
}

/// Refuses an interpreter that would read its script from standard input.
pub fn check_script(argv: &[String]) -> Result<(), String> {
    if let [program, rest @ ..] = argv
        && INTERPRETERS.contains(&file_name(program))
        && matches!(rest.first().map(String::as_str), None | Some("-" | "-s"))
    {
        return Err(format!("jobs have no standard input, so {program} needs its script as an argument or a file"));
    }
    Ok(())
}
