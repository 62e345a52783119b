//! Checks that the manual, the Markdown files of the repository, is complete and names only what exists.

#![allow(clippy::unwrap_used)]

use moso_proto::object::{Queue, User};
use moso_proto::setting::{self, Schema};
use serde_json::{Value, json};
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn page(name: &str) -> String {
    read_to_string(Path::new(ROOT).join("ops/docs").join(name)).unwrap()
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

/// The cells of the first table row on a page that begins with `key`.
fn row(name: &str, key: &str) -> Vec<String> {
    let text = page(name);
    let row = text.lines().find(|row| row.starts_with(&format!("| `{key}` |")));
    let row = row.unwrap_or_else(|| panic!("ops/docs/{name} has no row for {key}"));
    row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
}

#[test]
fn every_setting_is_listed() {
    for &Schema { name, unit, min, max, default, .. } in setting::all() {
        let row = row("reference/settings.md", name);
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
        assert_eq!(row("queues.md", field)[1], expected, "{field}");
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
        max_cores: 1,
        max_gpus: 1,
        shares: vec!["x".to_owned()],
        usage_factor: 1.0,
        // The text describes these two.
        own_workers: Vec::new(),
        exempt: Vec::new(),
    };
    for (field, value) in json!(user).as_object().unwrap() {
        let default = match value {
            Value::Bool(_) => "`false`",
            Value::String(_) | Value::Array(_) => "",
            _ => "0",
        };
        assert_eq!(row("users.md", field)[1], default, "{field}");
    }
}

#[test]
fn every_metric_is_listed() {
    let manual = page("reference/metrics.md");
    let mut count = 0;
    for file in files(&Path::new(ROOT).join("node")) {
        let Ok(text) = read_to_string(&file) else { continue };
        for name in text.split("\"moso_").skip(1).filter_map(|rest| rest.split('"').next()) {
            if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_') {
                count += 1;
                let listed = manual.contains(&format!("`moso_{name}`")) || manual.contains(&format!("`moso_{name}{{"));
                assert!(listed, "metrics.md lacks the metric moso_{name} of {}", file.display());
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

/// The targets of a document's links within the repository.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).filter(|link| !link.contains("://"))
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}

#[test]
fn every_page_is_within_two_links_of_the_readme() {
    let root = Path::new(ROOT).canonicalize().unwrap();
    let mut reached = vec![root.join("README.md")];
    for _ in 0..2 {
        for document in reached.clone() {
            let text = read_to_string(&document).unwrap();
            let targets =
                links(&text).filter_map(|link| document.with_file_name(link.split('#').next()?).canonicalize().ok());
            reached.extend(targets.filter(|file| is_page(file)));
        }
    }
    let hidden: Vec<_> = files(&root).into_iter().filter(|file| is_page(file) && !reached.contains(file)).collect();
    assert!(hidden.is_empty(), "add these pages to an index: {hidden:?}");
}

#[test]
fn links_and_paths_lead_somewhere() {
    let root = Path::new(ROOT);
    let files = files(root);
    let mut dead = Vec::new();
    for document in files.iter().filter(|file| is_page(file)) {
        let text = read_to_string(document).unwrap();
        let folder = document.parent().unwrap();
        for link in links(&text) {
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
