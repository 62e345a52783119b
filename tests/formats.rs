//! This program reads what each released version stored and sent, and writes the newest version of each format exactly.
//! `tests/docs/formats.md` says how to add a version.

use moso_proto::ShardId;
use moso_queue::Machine;
use moso_queue::base::codec::Put;
use moso_tests::samples::{self, Sample, bytes_of};

/// Types, variants and fields that were renamed since a release: the name in its samples, and today's name. These names
/// are not in the bytes.
const RENAMED: &[(&str, &str)] = &[
    ("false", "NotNeeded"),
    ("Again", "Retry"),
    ("Again", "RetryCommand"),
    ("Rerun", "Retry"),
    ("Rerun", "RetryCommand"),
    ("RerunAll", "RetryAll"),
    ("Redo", "RemakeState"),
    ("redo", "remake"),
    ("AuditWord", "AuditEvent"),
    ("word", "event"),
    ("words", "events"),
    ("legacy", "has_moved"),
];

/// The meta group's view is derived from its bytes and the program's defaults. These are the intended changes since a
/// release: lines of its samples, and today's. Leading spaces are not compared.
const CHANGED: &[(&str, &str)] = &[
    // The limits that users inherit are now among those of all names.
    ("user_default: User {", "user: Limits {\nuser: User {"),
    // The fields of accounts and quotas are now those of users.
    ("accounts: {},\n", ""),
    ("quotas: {},\n", ""),
    ("},\nmax_cores:", "max_cores:"),
    // The default rule for a lack of memory holds for workers too, and is no longer only tried.
    (
        "source: \"pilot\",\ntext: \"\",\nqueue: \"\",\nlabel: \"\",\nthen: Memory {\npercent: 150,\nmost_mib: 0,\n},\n\
         dry_run: true,",
        "source: \"\",\ntext: \"\",\nqueue: \"\",\nlabel: \"\",\nthen: Memory {\npercent: 150,\nmost_mib: 0,\n},\n\
         dry_run: false,",
    ),
    // Two tuples of a workflow's submission have become structs with the same encoding.
    ("merge: (\n50,\ntrue,\n),", "merge: MergeOptions {\nbatch: 50,\npartial: true,\n},"),
    ("(\n2199023255553,\n2,\nfalse,\n),", "ParentOptions {\ntask: 2199023255553,\nbatch: 2,\nany_end: false,\n},"),
];

/// The same for messages of the API, whose Rust types can change while their encoding does not.
const CHANGED_MESSAGES: &[(&str, &str)] = &[
    ("Release(\nRelease,", "Release(\nRelease {\nnow: false,"),
    ("backoff_initial_ms: 1000,", "backoff_initial_ms: Some(\n1000,"),
];

/// Returns whether a sample's text is [part](is_part) of what is read now, apart from the differences in [`CHANGED`].
fn is_read_as(name: &str, old: &str, new: &str) -> bool {
    if name.starts_with("file/config") {
        let retired = ["listen_anywhere ", "bootstrap_needs_all ", "feature_level_max "];
        let kept: Vec<_> = old.lines().filter(|line| !retired.iter().any(|key| line.starts_with(key))).collect();
        return is_part(&kept.join("\n"), new);
    }
    if name.starts_with("api/") {
        let [old, new] = [old, new].map(|text| text.lines().map(str::trim_start).collect::<Vec<_>>().join("\n"));
        return is_part(&CHANGED_MESSAGES.iter().fold(old, |text, (from, to)| text.replace(from, to)), &new);
    }
    let (old, new) = (&*flatten_plans(old), &*flatten_plans(new));
    if !name.starts_with("meta/records") && !name.starts_with("command/submit_workflow") {
        return is_part(old, new);
    }
    let [old, new] = [old, new].map(|text| text.lines().map(str::trim_start).collect::<Vec<_>>().join("\n"));
    is_part(&CHANGED.iter().fold(old, |text, (from, to)| text.replace(from, to)), &new)
}

/// Sorts the fields of each plan into one list, because they have been regrouped since the releases.
fn flatten_plans(text: &str) -> String {
    /// Reads up to the brace that closes the current struct. Each field becomes one item.
    fn fields<'a>(lines: &mut impl Iterator<Item = &'a str>, found: &mut Vec<String>) {
        let mut depth = 0;
        while let Some(line) = lines.next().map(str::trim_start) {
            match line {
                "}," | "}" if depth == 0 => return,
                "policy: TaskPolicy {" | "progress: TaskProgress {" | "pause: Pause {" => {
                    fields(lines, found);
                    continue;
                }
                "before: (" => found.push("uncounted: (".to_owned()),
                _ if depth == 0 => found.push(line.to_owned()),
                _ => *found.last_mut().unwrap() += &format!("\n{line}"),
            }
            depth += i32::from(line.ends_with(['(', '[', '{'])) - i32::from(line.starts_with([')', ']', '}']));
        }
    }
    let (mut lines, mut flat) = (text.lines(), Vec::new());
    while let Some(line) = lines.next() {
        flat.push(line.to_owned());
        if line.trim_start() == "Plan {" {
            let start = flat.len();
            fields(&mut lines, &mut flat);
            flat[start..].sort();
        }
    }
    flat.join("\n")
}

/// Returns whether `new` has the lines of `old`, in the same order. Fields may be added, but not removed or changed.
fn is_part(old: &str, new: &str) -> bool {
    let mut lines = new.lines();
    old.lines().all(|wanted| lines.any(|line| line == wanted || is_renamed(wanted, line)))
}

/// Returns whether two lines differ only by names in [`RENAMED`]. From the first quotation mark on they must be equal.
fn is_renamed(old: &str, new: &str) -> bool {
    fn tokens(line: &str) -> Vec<&[u8]> {
        let (names, value) = line.as_bytes().split_at(line.find('"').unwrap_or(line.len()));
        let in_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        names.chunk_by(|a, b| in_name(a) == in_name(b)).chain([value]).collect()
    }
    let same = |(old, new): (&&[u8], &&[u8])| {
        old == new || RENAMED.iter().any(|(from, to)| (from.as_bytes(), to.as_bytes()) == (*old, *new))
    };
    let (old, new) = (tokens(old), tokens(new));
    old.len() == new.len() && old.iter().zip(&new).all(same)
}

#[test]
fn only_listed_names_may_differ() {
    assert!(is_part("    word: AuditWord {", "    event: AuditEvent {"));
    assert!(!is_part("    word: AuditWord {", "    event: AuditEntry {"));
    assert!(!is_part("    word: 1,", "    event: 2,"));
    assert!(!is_part(r#"    text: "word","#, r#"    text: "event","#));
}

#[test]
fn what_each_version_wrote_is_read() {
    for (version, folder) in samples::versions() {
        let samples = samples::read_folder(&folder);
        assert!(samples.len() > 40, "{version:?} has only {} files", samples.len());
        for Sample { name, bytes, text } in samples {
            let value = samples::read(&name, &bytes).unwrap_or_else(|error| panic!("{version:?} {name}: {error}"));
            let now = value.text;
            assert!(is_read_as(&name, &text, &now), "{version:?} {name} has other values:\n{now}\ninstead of\n{text}");
        }
    }
}

/// If `MOSO_WRITE_FORMATS` names a version, such as `v0.6`, its folder is written instead.
#[test]
fn what_is_written_is_the_newest_version() {
    if let Ok(version) = std::env::var("MOSO_WRITE_FORMATS") {
        return write_folder(&version);
    }
    for Sample { name, bytes, text } in samples::all() {
        let value = samples::read(name, bytes).unwrap();
        let same = is_read_as(name, text, &value.text) && value.bytes.as_ref().unwrap_or(bytes) == bytes;
        assert!(
            same,
            "{name} is written differently than by the newest version: raise the version of its format, and write a new \
             folder of formats, as tests/docs/formats.md says:\n{value:#?}"
        );
    }
    let (_, record) = samples::submit_to(&mut Machine::new(ShardId(1)));
    assert_eq!(record, bytes_of("record/submission"));
}

/// Writes the samples that are new or have changed to the folder of a version that is not released yet.
fn write_folder(version: &str) {
    assert!(version.starts_with('v'), "MOSO_WRITE_FORMATS must name a version such as v0.6, not {version:?}");
    let folder = samples::folder().join(version);
    let earlier = samples::versions().into_iter().filter(|(_, other)| *other != folder);
    let earlier: Vec<Sample> = earlier.flat_map(|(_, other)| samples::read_folder(&other)).collect();
    for Sample { name, bytes, .. } in samples::all() {
        let value = samples::read(name, bytes).unwrap();
        let bytes = value.bytes.as_ref().unwrap_or(bytes);
        if !earlier.iter().any(|sample| sample.name == *name && sample.bytes == *bytes) {
            let path = folder.join(format!("{name}.txt"));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, format!("{}\n{}", hexadecimal(bytes), value.text)).unwrap();
        }
    }
}

/// Lines of at most 24 bytes; long runs of the same byte are lines like `00 * 4096`.
fn hexadecimal(bytes: &[u8]) -> String {
    let mut lines = vec![Vec::new()];
    for run in bytes.chunk_by(|a, b| a == b) {
        if run.len() >= 48 {
            lines.extend([vec![format!("{:02x} * {}", run[0], run.len())], Vec::new()]);
            continue;
        }
        for byte in run {
            if lines.last().unwrap().len() == 24 {
                lines.push(Vec::new());
            }
            lines.last_mut().unwrap().push(format!("{byte:02x}"));
        }
    }
    lines.iter().filter(|line| !line.is_empty()).map(|line| line.join(" ") + "\n").collect()
}

/// A sample whose byte `at`, the number of its format, is higher than any that is known.
fn newer(name: &str, at: usize) -> Vec<u8> {
    let mut bytes = bytes_of(name);
    bytes[at] += 9;
    bytes
}

#[track_caller]
fn refused(name: &str, bytes: &[u8], word: &str) {
    let error = samples::read(name, bytes).expect_err(name);
    assert!(error.contains(word), "{name}: {error:?} does not mention {word:?}");
}

#[test]
fn newer_records_and_entries_are_refused_as_such() {
    refused("entry/all", &newer("entry/all", 0), "format 10, but this version reads up to format 1: upgrade");
    refused("record/job", &newer("record/job", 0), "format 11, but this version reads up to format 3: upgrade");
    refused("record/task", &newer("record/task", 0), "format 10, but this version reads up to format 4: upgrade");
    refused(
        "record/ended_job",
        &newer("record/ended_job", 0),
        "format 11, but this version reads up to format 3: upgrade",
    );
    // After the length of the task's part.
    refused(
        "record/ended_task",
        &newer("record/ended_task", 4),
        "format 10, but this version reads up to format 4: upgrade",
    );
    refused(
        "meta/command-put_queue",
        &newer("meta/command-put_queue", 0),
        "version 10, but only version 1 is supported",
    );
    // After the lengths of key and value, and the key of one byte.
    refused("meta/records", &newer("meta/records", 2 + 1 + 4), "version 10");
}

#[test]
fn newer_values_and_messages_are_refused_as_such() {
    for name in ["raft/message-append", "raft/conf_state", "store/entry-normal", "store/position", "store/conf_state"] {
        refused(name, &newer(name, 0), "version");
    }
}

#[test]
fn newer_files_are_refused_as_such() {
    for name in ["file/identity", "file/seen"] {
        let mut sealed: serde_json::Value = serde_json::from_slice(&bytes_of(name)).unwrap();
        let content = &mut sealed["content"];
        content["format"] = (moso_store::identity::FOLDER_FORMAT + 1).into();
        content["of the future"] = true.into();
        sealed["crc32c"] = crc32c::crc32c(content.to_string().as_bytes()).into();
        refused(name, sealed.to_string().as_bytes(), "format 6, but this version reads up to format 5");
    }
    let config = [bytes_of("file/config").as_slice(), b"of_the_future = 1\n"].concat();
    refused("file/config", &config, "of_the_future");
    let config = [&b"of_the_future = 1\n"[..], &bytes_of("file/config")].concat();
    refused("file/config", &config, "of_the_future");
}

#[test]
fn a_segment_of_a_newer_format_is_not_reported_as_damaged() {
    // Both copies of the head. A newer version may compute the checksum differently.
    let mut segment = bytes_of("log/segment");
    for at in [7, 4_096 + 7] {
        assert_eq!(segment[at], 1);
        segment[at] = 2;
    }
    refused("log/segment", &segment, "format 2, but this version reads up to format 1");
}

/// The layout of a handshake never changes, so that any two versions can tell each other that they differ.
#[test]
fn a_handshake_of_a_newer_protocol_is_read() {
    for (name, handshake) in [("peer/frame-hello", "Hello"), ("peer/frame-ack", "Ack")] {
        let mut body = bytes_of(name)[8..].to_vec();
        body[1] += 1;
        body.extend_from_slice(b"what a newer version adds");
        let mut frame = Vec::new();
        frame.put_u32(body.len() as u32);
        frame.put_u32(crc32c::crc32c(&body));
        frame.extend(&body);
        let text = samples::read(name, &frame).unwrap().text;
        assert!(text.contains(handshake) && text.contains("protocol: 2"), "{text}");
    }
}

#[test]
fn unknown_fields_of_messages_are_ignored() {
    for Sample { name, bytes, text } in samples::all().iter().filter(|sample| sample.name.starts_with("api/")) {
        // Field 1000, four bytes long.
        let bytes = [bytes.as_slice(), &[0xc2, 0x3e, 4, 1, 2, 3, 4]].concat();
        assert!(is_read_as(name, text, &samples::read(name, &bytes).unwrap().text), "{name}");
    }
}
