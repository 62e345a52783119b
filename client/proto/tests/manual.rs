//! Checks that the manual, the Markdown files of the repository, is complete and names only what exists.

#![allow(clippy::unwrap_used)]

use moso_proto::object::{Queue, User};
use moso_proto::setting::{self, Schema};
use serde_json::{Value, json};
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn operation() -> String {
    read_to_string(Path::new(ROOT).join("ops/reference.md")).unwrap()
}

/// All files under `folder` but hidden ones and those that Cargo makes.
fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        match path.is_dir() {
            _ if name == "target" || name.starts_with('.') => {}
            true => found.extend(files(&path)),
            false => found.push(path),
        }
    }
    found
}

/// The row that begins with `key`, in the table whose first column is titled `title`.
fn row(title: &str, key: &str) -> Vec<String> {
    let manual = operation();
    let (_, table) = manual.split_once(&format!("\n| {title} |")).unwrap();
    let mut rows = table.lines().take_while(|line| !line.is_empty());
    let row = rows.find(|row| row.starts_with(&format!("| `{key}` |")));
    let row = row.unwrap_or_else(|| panic!("ops/reference.md lacks the {title} {key}"));
    row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
}

#[test]
fn every_setting_is_listed() {
    for &Schema { name, unit, min, max, default, .. } in setting::all() {
        let row = row("setting", name);
        assert_eq!(row[1], default.to_string(), "{name}");
        // Only the cluster itself changes its feature level.
        if name != setting::FEATURE_LEVEL.name {
            assert_eq!(row[2], format!("{min} to {max} {unit}"), "{name}");
        }
    }
}

#[test]
fn every_field_of_a_queue_is_listed() {
    for (field, default) in json!(Queue::default()).as_object().unwrap() {
        let expected = match default {
            Value::Number(number) => number.to_string(),
            Value::String(text) if !text.is_empty() => format!("`{text}`"),
            _ => String::new(),
        };
        assert_eq!(row("field of a queue", field)[1], expected, "{field}");
    }
}

#[test]
fn every_field_of_a_user_is_listed() {
    // A field with its default value is left out of the JSON.
    let (banned, locked) = (true, true);
    let (max_running, max_live, tokens_from_s, calls_per_s, jobs_per_s, max_priority) = (1, 1, 1, 1, 1, 1);
    let share = "x".to_owned();
    let user = User {
        max_running,
        banned,
        locked,
        tokens_from_s,
        calls_per_s,
        jobs_per_s,
        max_live,
        max_priority,
        share,
        // Of limits only, which `moso limit` sets.
        starts_per_min: 0,
    };
    for (field, value) in json!(user).as_object().unwrap() {
        let default = match value {
            Value::Bool(_) => "`false`",
            Value::String(_) => "",
            _ => "0",
        };
        assert_eq!(row("field of a user", field)[1], default, "{field}");
    }
}

#[test]
fn every_metric_is_listed() {
    let manual = operation();
    let mut count = 0;
    for file in files(&Path::new(ROOT).join("node")) {
        let Ok(text) = read_to_string(&file) else { continue };
        for name in text.split("\"moso_").skip(1).filter_map(|rest| rest.split('"').next()) {
            if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_') {
                count += 1;
                let listed = manual.contains(&format!("`moso_{name}`")) || manual.contains(&format!("`moso_{name}{{"));
                assert!(listed, "ops/reference.md lacks the metric moso_{name} of {}", file.display());
            }
        }
    }
    assert!(count > 40, "only {count} metrics found in the source");
}

/// The anchors of a document's headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let kept = |letter: char| letter.is_alphanumeric() || matches!(letter, ' ' | '-' | '_');
    headings.map(|title| title.to_lowercase().replace(|letter| !kept(letter), "").replace(' ', "-")).collect()
}

#[test]
fn links_and_paths_lead_somewhere() {
    let root = Path::new(ROOT);
    let files = files(root);
    let mut dead = Vec::new();
    for document in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "md")) {
        let text = read_to_string(document).unwrap();
        let folder = document.parent().unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { document.clone() } else { folder.join(path) };
            let found = target.exists()
                && (anchor.is_empty()
                    || anchors(&read_to_string(&target).unwrap()).iter().any(|known| known == anchor));
            if !found {
                dead.push(format!("{}: {link}", document.display()));
            }
        }
        // Code in backticks that looks like a source file or a folder. Its first folders may be left out, but `src` is
        // that of the document's crate.
        let source = |code: &&str| {
            let file = [".rs", ".md", ".proto"].iter().any(|ending| code.ends_with(ending));
            let folder = code.ends_with('/') && code.matches('/').count() > 1 && !code.contains("//");
            (file || folder) && !code.starts_with('/') && !code.contains([' ', '\n', '*', '<'])
        };
        for code in text.split('`').skip(1).step_by(2).filter(source) {
            let found = match code.starts_with("src/") {
                true => folder.join(code).exists(),
                false => files.iter().any(|file| file.ancestors().any(|part| part.ends_with(code))),
            };
            if !found {
                dead.push(format!("{}: {code}", document.display()));
            }
        }
    }
    assert!(dead.is_empty(), "these lead nowhere:\n{}", dead.join("\n"));
}
