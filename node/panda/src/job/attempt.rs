//! Gives the files of a later attempt names of their own, because a lost attempt may still write its files.

use crate::job::params;
use crate::job::spec::{self, Spec};
use crate::job::template::SERIAL_DIGITS;
use serde_json::Value;
use std::collections::BTreeSet;

/// What may precede and follow a file's name in the arguments, apart from their beginning and end.
const BEFORE: [&str; 7] = ["'", "\"", "%20", ":", " ", "=", ","];
const AFTER: [&str; 6] = ["'", "\"", "%20", ":", " ", ","];

/// From the second attempt on, appends the attempt's number to the names of outputs and log, in the job's arguments
/// too. As in PanDA, the number replaces one that is already there, unless two names would then be equal.
pub fn name_files(job: &mut Spec, attempt: u32) {
    number_files(job, attempt, false);
}

/// Like [`name_files`]. `keeps_numbers`: a number at the end of a name tells jobs apart, so it must not be replaced.
pub fn number_files(job: &mut Spec, attempt: u32, keeps_numbers: bool) {
    if attempt <= 1 {
        return;
    }
    let old: BTreeSet<String> = spec::files(job, &["output", "log"]).map(|file| spec::text(file, "lfn")).collect();
    let short: BTreeSet<&str> = old.iter().map(|name| stem(name)).collect();
    let apart = !keeps_numbers && short.len() == old.len();
    // Outputs that are matched by a regular expression keep the names that the command gives them.
    let new = |name: &str| match name.starts_with("regex|") {
        true => name.to_owned(),
        false => format!("{}.{attempt}", if apart { stem(name) } else { name }),
    };
    for file in rename(job, &["output", "log"], new) {
        let guid = spec::text(file, "GUID");
        if !guid.is_empty() {
            file.insert("GUID".into(), params::guid(&format!("{guid}.{attempt}")).into());
        }
    }
}

/// Renames the files of these types, in the job's arguments too. Returns the renamed files.
pub fn rename<'a>(job: &'a mut Spec, kinds: &[&str], new: impl Fn(&str) -> String) -> Vec<&'a mut Spec> {
    let old: BTreeSet<String> = spec::files(job, kinds).map(|file| spec::text(file, "lfn")).collect();
    let mut arguments = spec::text(job, "jobParameters");
    for name in old.iter().filter(|name| !name.is_empty()) {
        arguments = replaced(&arguments, name, &new(name));
    }
    if job.contains_key("jobParameters") {
        job.insert("jobParameters".into(), arguments.into());
    }
    let files = job.get_mut("Files").and_then(Value::as_array_mut).into_iter().flatten();
    let mut renamed = Vec::new();
    for file in files.filter_map(Value::as_object_mut) {
        let (kind, name) = (spec::text(file, "type"), spec::text(file, "lfn"));
        if kinds.contains(&&*kind) && !name.is_empty() {
            file.insert("lfn".into(), new(&name).into());
            renamed.push(file);
        }
    }
    renamed
}

/// The name without its end, if that may be the number of an attempt.
pub fn without_attempt(name: &str) -> Option<&str> {
    let stem = stem(name);
    let number = name[stem.len()..].strip_prefix('.')?;
    (!number.starts_with('0')).then_some(stem)
}

/// The name without a number at its end.
pub fn stem(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((stem, end)) if !stem.is_empty() && !end.is_empty() && end.bytes().all(|b| b.is_ascii_digit()) => stem,
        _ => name,
    }
}

/// Renames an output of which the arguments give only the end. Some programs are told `7._000001.root`, and write
/// `PHYS.7._000001.root`. The end must include the serial number, so that other words are not taken for it.
pub fn replace_end(arguments: String, old: &str, new: &str, is_input: impl Fn(&str) -> bool) -> String {
    if old == new || arguments.contains(new) {
        return arguments;
    }
    let has_serial = |end: &str| end.as_bytes().windows(SERIAL_DIGITS).any(|run| run.iter().all(u8::is_ascii_digit));
    let starts = [0].into_iter().chain(old.match_indices('.').map(|(dot, _)| dot + 1));
    let ends = starts.filter_map(|start| Some((&old[start..], new.strip_prefix(&old[..start])?)));
    ends.filter(|(end, _)| has_serial(end) && !is_input(end))
        .fold(arguments, |text, (old, new)| replaced(&text, old, new))
}

/// Replaces a name where it is a word of its own, not a part of a longer name.
pub fn replaced(text: &str, old: &str, new: &str) -> String {
    let mut out = String::with_capacity(text.len() + 8);
    let mut rest = text;
    while let Some(at) = rest.find(old) {
        out += &rest[..at];
        let after = &rest[at + old.len()..];
        let begins = out.is_empty() || BEFORE.iter().any(|mark| out.ends_with(mark));
        let ends = after.is_empty() || AFTER.iter().any(|mark| after.starts_with(mark));
        out += if begins && ends { new } else { old };
        rest = after;
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn job(outputs: &[&str], arguments: &str) -> Spec {
        let mut files: Vec<Value> = outputs.iter().map(|lfn| json!({"lfn": lfn, "type": "output"})).collect();
        files.push(json!({"lfn": "x.log.tgz", "type": "log", "GUID": "0-1"}));
        files.push(json!({"lfn": "in", "type": "input"}));
        let Value::Object(spec) = json!({"Files": files, "jobParameters": arguments}) else {
            unreachable!("it is one")
        };
        spec
    }

    fn named(outputs: &[&str], arguments: &str, attempt: u32) -> (Vec<String>, String) {
        let mut job = job(outputs, arguments);
        name_files(&mut job, attempt);
        let names = spec::files(&job, &["output", "log", "input"]).map(|file| spec::text(file, "lfn")).collect();
        (names, spec::text(&job, "jobParameters"))
    }

    #[test]
    fn a_later_attempt_has_names_of_its_own() {
        let arguments = "-o \"{'out': 'u._1.out'}\" --log=x.log.tgz -p \"cat%20u._1.out%20u._1.out.old\" u._1.out";
        assert_eq!(named(&["u._1.out"], arguments, 1).1, arguments);
        let (names, arguments) = named(&["u._1.out"], arguments, 3);
        assert_eq!(names, ["u._1.out.3", "x.log.tgz.3", "in"]);
        let expected =
            "-o \"{'out': 'u._1.out.3'}\" --log=x.log.tgz.3 -p \"cat%20u._1.out.3%20u._1.out.old\" u._1.out.3";
        assert_eq!(arguments, expected);
    }

    #[test]
    fn a_number_at_the_end_is_replaced_unless_names_would_clash() {
        assert_eq!(named(&["EVNT._7.pool.root.1"], "", 2).0[0], "EVNT._7.pool.root.2");
        assert_eq!(named(&["a.1", "a.2"], "'a.1' 'a.2'", 2), {
            let names = ["a.1.2", "a.2.2", "x.log.tgz.2", "in"].map(str::to_owned);
            (names.to_vec(), "'a.1.2' 'a.2.2'".to_owned())
        });
        assert_eq!((stem(".5"), stem("a."), stem("5"), stem("a.5x")), (".5", "a.", "5", "a.5x"));
        let mut none = Spec::new();
        name_files(&mut none, 2);
        assert!(none.is_empty());
    }

    #[test]
    fn the_log_of_each_attempt_has_its_own_identifier() {
        let (mut second, mut third) = (job(&[], ""), job(&[], ""));
        name_files(&mut second, 2);
        name_files(&mut third, 3);
        let guid = |job: &Spec| spec::files(job, &["log"]).map(|file| spec::text(file, "GUID")).next();
        assert!(guid(&second) != guid(&third) && guid(&second).is_some_and(|guid| guid.len() == 36));
    }
}
