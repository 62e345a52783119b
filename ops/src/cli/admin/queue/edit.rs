//! Sets the fields of a queue and of its data for pilots from `KEY=VALUE` arguments.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::fields::assign;
use crate::format::text;
use crate::sites::site::Site;
use crate::sites::values::{self, nearest, type_of};
use anyhow::Result;
use moso_proto::object::Queue;
use moso_proto::pool::is_pool;
use moso_proto::queue_data::{self, IMPORT, Type};
use serde_json::{Map, Value, json};

/// What pilots do with a storage or a copy tool. Each may be followed by `_analysis`.
const ACTIVITIES: &str = "default es_events es_events_read es_failover pl pr pw read_lan read_wan write_lan write_wan";

fn queue_fields() -> Vec<String> {
    json!(Queue::default()).as_object().into_iter().flat_map(Map::keys).cloned().collect()
}

/// `any`: fields that moso does not know are allowed in the data for pilots.
pub fn set(site: &Site, assignments: &[(String, String)], any: bool) -> Result<Site> {
    let (mut site, own) = (site.clone(), queue_fields());
    let (of_tags, others): (Vec<_>, Vec<_>) = assignments.iter().partition(|(key, _)| key == "tags+" || key == "tags-");
    let (of_queue, of_data): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|(key, _)| own.contains(&key.to_lowercase()));
    let of_queue: Vec<_> = of_queue.into_iter().map(|(key, text)| readable(key, text)).collect::<Result<_>>()?;
    // The end and the reason of the old state are not those of the new one.
    if of_queue.iter().any(|(key, _)| key == "state") {
        (site.queue.until_ms, site.queue.reason) = (0, String::new());
    }
    site.queue = assign(&site.queue, &of_queue)?;
    for (key, text) in of_tags {
        for tag in text.split(',').filter(|tag| !tag.is_empty()) {
            let tags = &mut site.queue.tags;
            match (key == "tags+", tags.iter().position(|known| known == tag)) {
                (true, None) => tags.push(tag.to_owned()),
                (true, Some(_)) => {}
                (false, Some(at)) => drop(tags.remove(at)),
                (false, None) => return Err(Usage(format!("queue {} has no tag {tag:?}", site.name)).into()),
            }
        }
    }
    for (key, text) in of_data {
        let (field, value) = data_value(&site, key, text, any).map_err(Usage)?;
        if let Some(imported) = &mut site.imported {
            imported.own.entry(&field).or_insert_with(|| site.data.get(&field).cloned().unwrap_or_default());
        }
        site.data.insert(field, value);
    }
    values::check_size(&site.stored_data()).map_err(Usage)?;
    Ok(site)
}

/// Returns fields to their defaults, or to what the last import had for them.
pub fn unset(site: &Site, keys: &[String]) -> Result<Site> {
    let (mut site, defaults) = (site.clone(), json!(Queue::default()));
    for key in keys {
        let field = values::spelled(key);
        if let Some(default) = defaults.get(key.to_lowercase()) {
            let default =
                if default.is_number() { default.to_string() } else { default.as_str().unwrap_or_default().into() };
            site = set(&site, &[(key.clone(), default)], false)?;
        } else if site.is_imported(&field) {
            return Err(Usage(format!(
                "{field} was imported and cannot be unset: set another value, or change it at the source"
            ))
            .into());
        } else if site.data.remove(&field).is_some() {
            let source = site.imported.as_mut().and_then(|imported| imported.own.remove(&field));
            site.data.extend(source.filter(|value| !value.is_null()).map(|value| (field, value)));
        } else if type_of(&field).is_none() {
            return Err(Usage(unknown(&site, key)).into());
        }
    }
    Ok(site)
}

/// An assignment to a field of the queue, in the form that [`assign`] reads.
fn readable(key: &str, text: &str) -> Result<(String, String)> {
    let (key, bad) = (key.to_lowercase(), |why: String| Usage(format!("{key}={text}: {why}")));
    let text = match key.as_str() {
        "state" => text.to_lowercase(),
        "max_memory_mib" => input::mebibytes(text).map_err(bad)?.to_string(),
        "until_ms" => match text.parse().or_else(|_| input::moment(text)).map_err(bad)? {
            past if (1..=text::now_ms()).contains(&past) => {
                return Err(bad(format!(
                    "{} is in the past: specify a duration such as 2h, or 0 for never",
                    text::time(past)
                ))
                .into());
            }
            time_ms => time_ms.to_string(),
        },
        _ => text.to_owned(),
    };
    Ok((key, text))
}

/// The field of the data that an assignment changes, and its new value. `astorages.pr` names a part of a field.
fn data_value(site: &Site, key: &str, text: &str, any: bool) -> Result<(String, Value), String> {
    let mut path = key.split('.');
    let (field, path) = (values::spelled(path.next().unwrap_or_default()), Vec::from_iter(path));
    let now = site.pilot_data().remove(&field);
    let bad = |why: String| format!("{key}={text}: {why}");
    match field.as_str() {
        _ if is_pool(&site.name) => return Err("cannot set fields on a pool: set them on its queues instead".into()),
        "status" => return Err(bad("this field is derived from the queue's state: set state instead".into())),
        IMPORT | "" => return Err(bad("this field cannot be set".into())),
        _ if type_of(&field).is_none() && now.is_none() && !any => return Err(unknown(site, key)),
        _ => {}
    }
    let kind = type_of(&field).or_else(|| now.as_ref().filter(|now| now.is_string()).map(|_| Type::Text));
    let mut whole = now.unwrap_or_default();
    let value = match (kind, &path[..]) {
        (Some(Type::Activities), []) if !text.trim_start().starts_with('{') => {
            let defaults = Site::new(&site.name).pilot_data().remove(&field).unwrap_or_default();
            let activities = defaults.as_object().into_iter().flat_map(Map::keys);
            activities.map(|activity| (activity.clone(), values::list(text))).collect::<Map<_, _>>().into()
        }
        (Some(kind), []) => values::parse(kind, text).map_err(bad)?,
        (None, []) => values::guess(text),
        (Some(Type::Activities), [activity]) => {
            let plain = activity.strip_suffix("_analysis").unwrap_or(activity);
            if !any && whole.get(activity).is_none() && !ACTIVITIES.split(' ').any(|known| known == plain) {
                return Err(bad(format!("there is no activity {activity:?}; the activities are {ACTIVITIES}")));
            }
            *part(&mut whole, &path).map_err(bad)? = values::list(text);
            whole
        }
        (Some(Type::Object) | None, _) => {
            *part(&mut whole, &path).map_err(bad)? = values::guess(text);
            whole
        }
        _ => return Err(bad(format!("{field} has no such subfield"))),
    };
    if field == "maxwdir" && value == 0 {
        return Err(bad(
            "pilots would treat 0 as no space available; use `moso queue unset` to restore the default".into()
        ));
    }
    Ok((field, value))
}

/// A part of an object, created if it is missing.
fn part<'a>(mut value: &'a mut Value, path: &[&str]) -> Result<&'a mut Value, String> {
    for name in path {
        if name.is_empty() || !(value.is_object() || value.is_null()) {
            return Err(format!(
                "cannot set subfield {name:?} on {value}: a subfield needs a non-empty name, and \
             its parent must be a JSON object"
            ));
        }
        value = &mut value[*name];
    }
    Ok(value)
}

fn unknown(site: &Site, key: &str) -> String {
    let own = queue_fields();
    let of_data = queue_data::fields().map(|(field, _)| field).chain(site.data.keys().map(String::as_str));
    let field = key.split('.').next().unwrap_or_default();
    let hint = match nearest(field, own.iter().map(String::as_str).chain(of_data)) {
        Some(near) => format!("did you mean {near}?"),
        None => format!("the fields are {}, and those that `moso queue show NAME --all` lists.", own.join(", ")),
    };
    format!("there is no field {key:?}; {hint} Use --new-field to pass an unknown field on to pilots")
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::object::QueueState;

    fn with(site: &Site, line: &str) -> Result<Site> {
        set(site, &line.split(' ').map(|word| input::assignment(word).unwrap()).collect::<Vec<_>>(), false)
    }

    #[test]
    fn a_tag_is_added_or_removed_without_the_others() {
        let site = with(&Site::new("Q"), "tags=gpu,big").unwrap();
        assert_eq!(with(&site, "tags+=logs:file:/logs,gpu tags-=big").unwrap().queue.tags, ["gpu", "logs:file:/logs"]);
        assert!(with(&site, "tags-=small").unwrap_err().to_string().contains("no tag"));
    }

    #[test]
    fn a_new_state_has_neither_the_end_nor_the_reason_of_the_old_one() {
        let paused = with(&Site::new("Q"), "until_ms=2h reason=power state=Paused").unwrap();
        assert!(paused.queue.until_ms > text::now_ms() + 3_600_000 && paused.queue.reason == "power");
        assert_eq!(with(&paused, "max_running=5").unwrap().queue.until_ms, paused.queue.until_ms);
        assert_eq!(
            with(&paused, "state=offline").unwrap().queue,
            Queue { state: QueueState::Offline, ..Queue::default() }
        );
    }

    #[test]
    fn mistakes_are_named() {
        for (line, part) in [
            ("corecuont=8", "did you mean corecount?"),
            ("max_runing=8", "did you mean max_running?"),
            ("colour=red", "lease_ttl_ms"),
            ("corecount=eight", "whole number"),
            ("maxrss.x=1", "no such subfield"),
            ("astorages.read_lna=A", "read_lan"),
            ("astorages={\"pr\":7}", "list of names"),
            ("status=offline", "set state"),
            ("maxwdir=0", "no space"),
            ("until_ms=1700000000", "is in the past"),
        ] {
            let error = with(&Site::new("Q"), line).unwrap_err();
            assert!(error.is::<Usage>() && error.to_string().contains(part), "{line}: {error}");
        }
    }
}
