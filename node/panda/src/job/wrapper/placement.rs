//! Limits a task to those of its queues that can start its container and have its hardware.

use super::architecture::Architecture;
use super::container;
use crate::job::params::{Params, TaskParams, quote};
use crate::job::{build, spec};
use moso_proto::pool::{self, Patterns};
use moso_queue::meta::limits::NAME_BYTES_MAX;
use moso_queue::meta::{DEFAULT_CPU, Features};
use moso_queue::records::site_needs::SiteNeed;

/// A queue, and the data that the operator has set for its pilots.
#[derive(Clone, Copy)]
pub struct Queue<'a> {
    pub name: &'a str,
    pub data: Option<&'a Params>,
}

impl Queue<'_> {
    fn features(&self) -> Features {
        self.data.map(Features::new).unwrap_or_default()
    }

    fn processor(&self) -> Option<String> {
        self.features().processor().map(str::to_ascii_lowercase)
    }
}

/// Returns the queue or pool for a task that asks for `wanted`, or why none will do. Adds warnings to `notes`.
///
/// `processor`: the type for which the task compiles its library. It is chosen here if the task has none yet.
///
/// With `tags`, the requirements go there instead, so that dispatch compares them with the queues of that time.
pub fn narrow(
    params: &Params,
    wanted: &str,
    all: &[Queue<'_>],
    processor: &mut Option<String>,
    tags: Option<&mut Vec<String>>,
    notes: &mut Vec<String>,
) -> Result<String, String> {
    let (task, text) = (TaskParams::of(params), spec::text(params, "architecture"));
    // An owner who names sites may know more about them than their descriptions say.
    let names_sites = !task.site.is_empty() || !task.included_site.is_empty();
    let architecture = match Architecture::parse(&text) {
        Ok(architecture) => architecture,
        Err(why) if names_sites => {
            notes.push(format!("moso cannot check architecture, which has {why}"));
            Architecture::default()
        }
        Err(why) => return Err(format!("architecture has {why}")),
    };
    if !architecture.unchecked.is_empty() {
        let why = format!("moso cannot check this part of architecture: {}", quote(&architecture.unchecked.join(", ")));
        if !names_sites {
            return Err(format!("{why}. Remove it, or use --site to choose queues that have this hardware"));
        }
        notes.push(why);
    }
    let patterns = Patterns::of_list(wanted);
    let is_wanted = |name: &str| if pool::is_pool(wanted) { patterns.have(name) } else { name == wanted };
    let mut able: Vec<Queue<'_>> = all.iter().copied().filter(|queue| is_wanted(queue.name)).collect();
    let (allowed, has_image) = (able.len(), container::has_image(params));
    if allowed == 0 {
        // The node reports unknown queues.
        return Ok(wanted.to_owned());
    }
    able.retain(|queue| !has_image || container::is_supported(queue.data));
    if able.is_empty() {
        return Err(format!(
            "the task has a container image, but none of its queues ({}) starts containers: choose another site, or \
             ask the operator to set container_type=apptainer:pilot on a queue whose pilots do",
            quote(wanted)
        ));
    }
    let is_known = able.iter().any(|queue| architecture.matches(&queue.features()));
    if is_known {
        able.retain(|queue| architecture.matches(&queue.features()));
    } else {
        let why = format!("none of the task's queues is known to have the architecture {}", quote(&text));
        able.retain(|queue| !queue.features().describes_hardware() && (names_sites || !architecture.names_hardware()));
        if able.is_empty() {
            return Err(format!(
                "{why}: choose a queue with --site, or ask the operator to describe the hardware in the queues' \
                 architectures field"
            ));
        }
        notes.push(format!("{why}: its jobs will run on queues that do not describe their hardware"));
    }
    if build::compiles(params) && (is_known || processor.is_some()) {
        keep_one_processor(&mut able, processor, notes)?;
    }
    if let Some(tags) = tags {
        *tags = if is_known { architecture.tags() } else { Vec::new() };
        let needs = [has_image.then_some(SiteNeed::Containers), processor.as_deref().map(SiteNeed::OnlyCpu)];
        tags.extend(needs.iter().flatten().map(SiteNeed::to_string));
        if is_known {
            return Ok(wanted.to_owned());
        }
    }
    // A pool also takes in queues that are created later, and a new queue has neither containers nor GPUs.
    if able.len() == allowed && !has_image && !architecture.needs_gpu() {
        return Ok(wanted.to_owned());
    }
    let mut able: Vec<&str> = able.iter().map(|queue| queue.name).collect();
    able.sort_unstable();
    let others = all.iter().map(|queue| queue.name).filter(|name| able.binary_search(name).is_err()).collect();
    Ok(pool_of(able, others, notes))
}

/// A task is built only once, so its build job and its other jobs need the same processor type.
fn keep_one_processor(
    able: &mut Vec<Queue<'_>>,
    processor: &mut Option<String>,
    notes: &mut Vec<String>,
) -> Result<(), String> {
    if processor.is_none() {
        let types: Vec<_> = able.iter().filter_map(|queue| queue.processor()).collect();
        let count = |name: &String| types.iter().filter(|other| *other == name).count();
        *processor = types.iter().max_by_key(|&name| (name == DEFAULT_CPU, count(name), name)).cloned();
    }
    let Some(chosen) = processor.as_deref() else {
        let warning = "each of the task's queues has several processor types, so its jobs may get another type than its \
            build job: use --noBuild and compile in --exec";
        notes.push(warning.to_owned());
        return Ok(());
    };
    let before = able.len();
    able.retain(|queue| queue.processor().as_deref() == Some(chosen));
    if able.is_empty() {
        return Err(format!(
            "the task's library is compiled for {chosen}, but none of the requested queues has only such processors: \
             choose other sites, or submit a new task"
        ));
    }
    if able.len() < before {
        notes.push(format!(
            "the task is built once, so it will run only on queues with {chosen} processors: use --architecture to \
             choose another type"
        ));
    }
    Ok(())
}

/// A pool with the queues `inside` and none of those `outside`. The name of a pool is short, so it may need patterns.
pub fn pool_of<'a>(mut inside: Vec<&'a str>, outside: Vec<&'a str>, notes: &mut Vec<String>) -> String {
    let mut name = inside.join(",");
    if name.len() > NAME_BYTES_MAX {
        name = cover(&inside, &outside).join(",");
    }
    if name.len() > NAME_BYTES_MAX {
        name = cover(&outside, &inside).iter().fold("*".to_owned(), |name, pattern| format!("{name},!{pattern}"));
    }
    if name.len() > NAME_BYTES_MAX {
        let count = inside.len();
        while name.len() > NAME_BYTES_MAX {
            inside.pop();
            name = inside.join(",");
        }
        notes.push(format!(
            "{count} queues can run the task, but a list of queues is limited to {NAME_BYTES_MAX} bytes, so it will use \
             only {name}. Use --site to choose others"
        ));
    }
    pool::name_of(&name).into_owned()
}

/// Patterns such as `*GPU*` that together match all `names` and none of `others`. Stops once they are too long to use.
fn cover(names: &[&str], others: &[&str]) -> Vec<String> {
    let upper = |names: &[&str]| names.iter().map(|name| name.to_ascii_uppercase()).collect::<Vec<_>>();
    let (mut left, others, mut patterns) = (upper(names), upper(others), Vec::<String>::new());
    while patterns.concat().len() <= NAME_BYTES_MAX
        && let Some(name) = left.pop()
    {
        let count = |names: &[String], word: &str| names.iter().filter(|name| name.contains(word)).count();
        let words = name.split(['-', '_', '.']).filter(|word| !word.is_empty() && count(&others, word) == 0);
        match words.max_by_key(|word| count(&left, word)) {
            Some(word) => {
                left.retain(|name| !name.contains(word));
                patterns.push(format!("*{word}*"));
            }
            None => patterns.push(name),
        }
    }
    patterns
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::params::queue_of;
    use serde_json::json;

    #[test]
    fn a_task_goes_only_where_it_can_run() {
        let data = [
            (
                "ARM",
                json!({"container_type": "apptainer:pilot", "architectures": [{"type": "cpu", "arch": ["aarch64"]}]}),
            ),
            (
                "GPU",
                json!({"container_type": "docker:wrapper; apptainer:pilot",
                "architectures": [{"type": "gpu", "vendor": ["nvidia"]}]}),
            ),
            ("plain", json!({"container_type": "docker:wrapper"})),
        ];
        let all: Vec<_> = data.iter().map(|(name, data)| Queue { name, data: data.as_object() }).collect();
        for (params, expected) in [
            (json!({}), Ok(("*", 0))),
            (json!({"container_name": "alpine"}), Ok(("ARM,GPU", 0))),
            (json!({"container_name": "alpine", "architecture": "#x86_64"}), Ok(("GPU", 0))),
            (json!({"container_name": "alpine", "site": "plain"}), Err("container_type")),
            (json!({"architecture": "x86_64-el9"}), Ok(("GPU,PLAIN", 0))),
            (json!({"architecture": "&nvidia"}), Ok(("GPU", 0))),
            (json!({"architecture": "&nvidia", "excludedSite": "G*"}), Err("architectures")),
            (json!({"architecture": "&nvidia", "site": "plain"}), Ok(("plain", 1))),
            (json!({"architecture": "&nvidia", "site": "ARM"}), Err("architectures")),
            (json!({"architecture": "{gpu"}), Err("invalid JSON")),
            (json!({"architecture": "{gpu", "site": "GPU"}), Ok(("GPU", 1))),
            (json!({"architecture": "&nvidia-a100"}), Err("a100")),
            (json!({"architecture": "&nvidia-a100", "site": "GPU"}), Ok(("GPU", 1))),
        ] {
            let (map, mut notes) = (params.as_object().unwrap(), Vec::new());
            match (narrow(map, &queue_of(map), &all, &mut None, None, &mut notes), expected) {
                (Ok(queue), Ok(expected)) => assert_eq!((queue.as_str(), notes.len()), expected, "{params}"),
                (Err(why), Err(word)) => assert!(why.contains(word), "{params}: {why}"),
                (found, _) => panic!("{params}: {found:?}"),
            }
        }
    }

    #[test]
    fn a_long_list_of_queues_is_shortened_without_admitting_others() {
        let names: Vec<_> = (100..300).map(|n| format!("SITE{n}{}", if n < 150 { "_ARM" } else { "" })).collect();
        let (names, mut notes): (Vec<&str>, _) = (names.iter().map(String::as_str).collect(), Vec::new());
        assert_eq!(pool_of(names[..50].to_vec(), names[50..].to_vec(), &mut notes), "*ARM*");
        assert_eq!(pool_of(names[50..].to_vec(), names[..50].to_vec(), &mut notes), "*,!*ARM*");
        assert!(notes.is_empty());
        assert_eq!(pool_of(names[100..].to_vec(), names[..100].to_vec(), &mut notes), names[100..116].join(","));
        assert!(notes[0].starts_with("100 queues"), "{notes:?}");
    }

    #[test]
    fn a_task_that_compiles_stays_on_one_processor_type() {
        let data =
            [("ARM", json!(["aarch64", "excl"])), ("MIXED", json!(["aarch64", "x86_64"])), ("X86", json!("x86_64"))]
                .map(|(name, arch)| (name, json!({"architectures": [{"type": "cpu", "arch": arch}]})));
        let mut all: Vec<_> = data.iter().map(|(name, data)| Queue { name, data: data.as_object() }).collect();
        all.push(Queue { name: "PLAIN", data: None });
        let (arm, x86) = (Some("aarch64"), Some("x86_64"));
        for (build, architecture, wanted, before, expected) in [
            ("-r .", "", "*", None, (Some("*"), None, 0)),
            ("--bexec make", "", "*", None, (Some("PLAIN,X86"), x86, 1)),
            ("--bexec make", "#(aarch64|x86_64)", "*", None, (Some("PLAIN,X86"), x86, 1)),
            ("--bexec make", "#aarch64", "*", None, (Some("ARM"), arm, 1)),
            ("--bexec make", "", "X*", None, (Some("X*"), x86, 0)),
            ("--bexec make", "", "MIXED", None, (Some("MIXED"), None, 1)),
            ("--bexec make", "", "*", arm, (Some("ARM"), arm, 1)),
            ("--bexec make", "", "X86", arm, (None, arm, 0)),
        ] {
            let params = json!({"buildSpec": {"jobParameters": build}, "architecture": architecture});
            let (mut processor, mut notes) = (before.map(str::to_owned), Vec::new());
            let queue = narrow(params.as_object().unwrap(), wanted, &all, &mut processor, None, &mut notes).ok();
            assert_eq!((queue.as_deref(), processor.as_deref(), notes.len()), expected, "{params} at {wanted}");
        }
    }
}
