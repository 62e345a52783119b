//! Checks that no module imports one from a layer above its own, and that no modules import each other in a circle.
//!
//! The check reads the paths in the source, so it does not see a method that is called on a type from elsewhere.

use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The sources of each crate, and its layers from the lowest to the highest. A layer is a top-level module. The crate's
/// root and the modules that are not listed are above all layers.
const CRATES: &[(&str, &[&str])] = &[
    ("node/src", &["model", "config", "net", "shared_state", "local_shards", "data_tools", "coordination", "serve"]),
    ("node/base/src", &[]),
    ("node/store/src", &[]),
    ("node/panda/src", &["limits", "node", "http", "job", "rucio", "service", "task", "calls"]),
    ("node/panda/old/src", &["rules", "steps", "parts"]),
    ("node/uploads/src", &["limits", "slots", "host", "disk", "names", "stored", "receive"]),
    ("node/migrate/src", &["folder", "host", "objects", "copy", "uploads", "notices", "migration", "restore"]),
    ("bench/src", &["args", "cluster", "driver", "workloads", "chaos", "commands", "compare"]),
    ("ops/src", &["error", "format", "fields", "setup", "shares", "sites", "provision", "web", "cli"]),
    ("client/actions/src", &[]),
    ("client/data/src", &[]),
    ("client/overview/src", &["terminal", "text", "parse", "names", "waits", "progress"]),
    (
        "client/runner/src",
        &[
            "rescue",
            "shortage",
            "sandbox",
            "process",
            "outage",
            "machine",
            "container",
            "environment",
            "cache",
            "images",
            "log",
            "stage",
            "python",
            "isolation",
            "host",
            "outcome",
            "call",
            "job",
            "runner",
        ],
    ),
    ("client/history/src", &["error", "time", "files", "column", "sum", "query", "export", "mirror", "copy", "source"]),
    (
        "client/parquet/src",
        &["error", "row", "runs", "access", "checksum", "file", "listing", "draft", "day", "merge", "retried"],
    ),
    ("client/proto/src", &[]),
    ("client/proto/generator", &[]),
    ("client/src", &["limits", "error", "bodies"]),
    ("client/rucio/src", &[]),
    ("client/credentials/src", &[]),
    ("client/fs/src", &[]),
    ("client/tls/src", &[]),
    ("client/python/src", &[]),
    ("node/queue/src", &["base", "records", "meta", "dispatch", "machine", "leader"]),
    ("node/shard/src", &[]),
    ("node/async-impl", &[]),
    ("ops/local/src", &[]),
    ("tests/src", &[]),
    ("tests/sim/src", &[]),
    ("tests/e2e", &[]),
    ("tests/suite/attribute", &[]),
];

/// A path from the root of a crate, such as `["store", "log"]`.
type Name = Vec<String>;
/// Pairs of a module and a module that it imports.
type Imports = BTreeSet<(Name, Name)>;

/// The source of each module. Tests are left out, because they may use higher layers, for example to plant damage.
fn read_modules(folder: &Path, module: &[String], found: &mut BTreeMap<Name, String>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let inner = [module, &[name.to_owned()]].concat();
        if name == "tests" {
            continue;
        } else if path.is_dir() {
            read_modules(&path, &inner, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let is_folder = name == "mod" || module.is_empty() && matches!(name, "lib" | "main");
            let source = found.entry(if is_folder { module.to_vec() } else { inner }).or_default();
            source.push_str(&std::fs::read_to_string(&path).unwrap());
        }
    }
}

/// Splits a source into names, `::` and single signs. Comments, strings and characters are dropped.
fn tokens(source: &str) -> Vec<&str> {
    static TOKEN: std::sync::LazyLock<Regex> = std::sync::LazyLock::new(|| {
        let dropped = r###"//[^\n]*|/\*.*?\*/|b?r##".*?"##|b?r#".*?"#|b?r"[^"]*"|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'"###;
        Regex::new(&format!(r"(?s){dropped}|[[:word:]]+|::|[[:punct:]]")).unwrap()
    });
    let is_code = |token: &&str| !token.contains(['"', '\'', '/']);
    TOKEN.find_iter(source).map(|token| token.as_str()).filter(is_code).collect()
}

/// Reads a path that may end in nested groups, and adds each of its branches with the name that it introduces.
fn read_tree(rest: &mut &[&str], mut path: Name, found: &mut Vec<(Name, String)>) {
    loop {
        match rest.split_off_first().copied() {
            Some("{") => {
                while rest.first().is_some_and(|token| *token != "}") {
                    read_tree(rest, path.clone(), found);
                    *rest = rest.strip_prefix(&[","]).unwrap_or(rest);
                }
                rest.split_off_first();
                return;
            }
            Some("super") => drop(path.pop()),
            Some("crate") => path.clear(),
            Some("self") | None => {}
            Some(name) => path.push(name.to_owned()),
        }
        let Some(after) = rest.strip_prefix(&["::"]) else { break };
        *rest = after;
    }
    let mut name = path.last().cloned().unwrap_or_default();
    if let ["as", alias, after @ ..] = rest {
        (name, *rest) = ((*alias).to_owned(), after);
    }
    found.push((path, name));
}

/// What a module names within its crate.
#[derive(Default)]
struct Paths {
    all: Vec<Name>,
    /// What the names of its `use` declarations stand for.
    declared: BTreeMap<String, Name>,
}

fn paths(module: &Name, modules: &BTreeMap<Name, String>) -> Paths {
    let (tokens, mut found) = (tokens(&modules[module]), Paths::default());
    let mut rest = &tokens[..];
    // For each open brace, the module that it is in; `None` in a module of tests.
    let mut scopes = vec![Some(module.clone())];
    let mut before = "";
    while let Some(&first) = rest.first() {
        let scope = scopes.last().unwrap().clone();
        let is_child = || modules.contains_key(&[&module[..], &[first.to_owned()]].concat());
        let (opened, length) = match (rest, &scope) {
            (["#", "[", "cfg", "(", "test", ")", "]", "mod", _, "{", ..], _) => (Some(None), 10),
            (["mod", name, "{", ..], Some(outer)) => (Some(Some([&outer[..], &[(*name).to_owned()]].concat())), 3),
            (["{", ..], _) => (Some(scope), 1),
            ([_, "::", ..], Some(scope))
                if before != "::" && (matches!(first, "crate" | "super" | "self") || is_child()) =>
            {
                let mut branches = Vec::new();
                read_tree(&mut rest, scope.clone(), &mut branches);
                for (path, name) in branches {
                    found.declared.extend((before == "use").then(|| (name, path.clone())));
                    found.all.push(path);
                }
                (None, 0)
            }
            _ => (None, 1),
        };
        scopes.extend(opened);
        scopes.pop_if(|_| first == "}");
        (before, rest) = (first, &rest[length..]);
    }
    found
}

/// The modules on which `importer` depends when it names a path: the one that defines the item, and those that re-export
/// it on the way. A module's own ancestors do not count as re-exporters, because they only forward its neighbours.
fn providers(importer: &Name, path: &[String], modules: &BTreeMap<Name, Paths>) -> Vec<Name> {
    let length = (0..=path.len()).rfind(|&length| modules.contains_key(&path[..length])).unwrap_or(0);
    let (module, item) = path.split_at(length);
    match item.first().filter(|name| *name != "*").and_then(|name| modules.get(module)?.declared.get(name)) {
        Some(origin) if !path.starts_with(origin) => {
            let mut found = providers(importer, &[origin, &item[1..]].concat(), modules);
            found.extend((!importer.starts_with(module)).then(|| module.to_vec()));
            found
        }
        _ => vec![module.to_vec()],
    }
}

fn imports(sources: &BTreeMap<Name, String>) -> Imports {
    let modules: BTreeMap<Name, Paths> = sources.keys().map(|name| (name.clone(), paths(name, sources))).collect();
    let named = modules.iter().flat_map(|(module, paths)| paths.all.iter().map(move |path| (module, path)));
    named
        .flat_map(|(module, path)| providers(module, path, &modules).into_iter().map(|to| (module.clone(), to)))
        .collect()
}

fn arrow((from, to): &(Name, Name)) -> String {
    let text = |name: &Name| if name.is_empty() { "crate".to_owned() } else { name.join("::") };
    format!("{} → {}", text(from), text(to))
}

fn upward(imports: &Imports, layers: &[&str]) -> Vec<String> {
    let layer = |name: &Name| layers.iter().take_while(|layer| name.first().is_none_or(|top| top != *layer)).count();
    imports.iter().filter(|(from, to)| layer(to) > layer(from)).map(arrow).collect()
}

/// The imports that are part of a circle. A module and its submodules may use each other's items.
fn circles(imports: &Imports) -> Vec<String> {
    let mut used: BTreeMap<&Name, Vec<&Name>> = BTreeMap::new();
    let imports = || imports.iter().filter(|(from, to)| !to.starts_with(from));
    imports().for_each(|(from, to)| used.entry(from).or_default().push(to));
    let leads_back = |(from, to): &&(Name, Name)| {
        let (mut seen, mut open) = (BTreeSet::new(), vec![to]);
        while let Some(module) = open.pop() {
            open.extend(used.get(module).into_iter().flatten().filter(|next| seen.insert(**next)));
        }
        seen.contains(from)
    };
    imports().filter(leads_back).map(arrow).collect()
}

/// Fails with what `find` finds in any of the crates.
fn check(what: &str, find: impl Fn(&Imports, &[&str]) -> Vec<String>) {
    let mut wrong = Vec::new();
    for (folder, layers) in CRATES {
        let mut sources = BTreeMap::new();
        read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder), &[], &mut sources);
        for layer in *layers {
            assert!(sources.contains_key(&vec![(*layer).to_owned()]), "{folder} has no module {layer}: adapt CRATES");
        }
        wrong.extend(find(&imports(&sources), layers).into_iter().map(|import| format!("{folder}: {import}")));
    }
    assert!(wrong.is_empty(), "{what}:\n{}", wrong.join("\n"));
}

#[test]
fn no_module_imports_one_from_a_layer_above_its_own() {
    check("imports from a layer above", upward);
}

#[test]
fn no_modules_import_each_other_in_a_circle() {
    check("imports in a circle", |imports, _| circles(imports));
}

#[test]
fn every_crate_of_the_workspace_is_checked() {
    let (_, rest) = include_str!("../Cargo.toml").split_once("\nmembers = [").unwrap();
    let (members, _) = rest.split_once(']').unwrap();
    let members: BTreeSet<&str> = members.split('"').skip(1).step_by(2).collect();
    let checked: BTreeSet<&str> = CRATES.iter().map(|(folder, _)| folder.trim_end_matches("/src")).collect();
    assert_eq!(checked, members, "CRATES must list every member of the workspace");
}

#[test]
fn only_the_node_depends_on_the_crates_for_old_data() {
    for (folder, _) in CRATES.iter().filter(|(folder, _)| *folder != "node/src") {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder.trim_end_matches("/src"));
        let manifest = std::fs::read_to_string(path.join("Cargo.toml")).unwrap();
        for line in manifest.lines().filter(|line| !line.starts_with("name = ")) {
            assert!(!line.contains("moso-panda-old") && !line.contains("moso-migrate"), "{folder} has {line}");
        }
    }
}

/// The imports of a crate with these sources, among some modules that are otherwise empty.
fn example(sources: &[(&str, &str)]) -> Imports {
    let empty = ["", "low", "low::a", "low::b", "low::c", "high", "high::x", "high::y"].map(|name| (name, ""));
    let name = |name: &str| name.split_terminator("::").map(str::to_owned).collect();
    imports(&empty.iter().chain(sources).map(|(module, source)| (name(module), (*source).to_owned())).collect())
}

#[test]
fn an_upward_import_is_noticed_in_every_form() {
    let found = |source| upward(&example(&[("low::a", source), ("", "pub use high::x::X;")]), &["low", "high"]);
    for source in [
        "use crate::high::x::X;",
        "use super::super::high::x::{self as other};",
        "use self::super::super::high::x::*;",
        "use crate::{low::{b::{B, C}, c}, high::{x::{X, Y},},};",
        "use crate::X;",
        "fn f<'a>(_: &'a str) { g('\"', \"//\"); crate::high::x::f::<u8>() }",
        "mod inner { use super::super::super::high::x; }",
        "#[cfg(test)] mod tests { fn f() {} } use super::super::high::x;",
    ] {
        assert_eq!(found(source), ["low::a → high::x"], "{source}");
    }
    assert_eq!(found("use crate::DefinedInTheRoot;"), ["low::a → crate"]);
    for source in [
        "use super::b::B; pub(crate) fn f() {}",
        "/// See [`crate::high::x`].\nconst A: &str = r#\"\" crate::high::x\"#;",
        "#[cfg(test)] mod tests { fn f() {} use crate::high::x; }",
        "use other::high::x;",
    ] {
        assert_eq!(found(source), [""; 0], "{source}");
    }
}

#[test]
fn a_circle_is_noticed() {
    let parent = ("low", "mod a; pub use self::{a::A, c::C};");
    let (a, b, user) =
        (("low::a", "use super::b::B;"), ("low::b", "use crate::low::C;"), ("high", "use crate::low::A;"));
    assert_eq!(circles(&example(&[parent, a, b, user, ("low::c", "use super::DefinedInLow;")])), [""; 0]);
    assert_eq!(
        circles(&example(&[parent, a, b, user, ("low::c", "use super::{A, DefinedInLow};")])),
        ["low::a → low::b", "low::b → low::c", "low::c → low::a"]
    );
}

#[test]
fn a_circle_through_a_re_export_is_noticed() {
    let sources = [("low", "pub use a::A; use crate::high::H;"), ("high", "use crate::low::A;")];
    assert_eq!(circles(&example(&sources)), ["high → low", "low → high"]);
}
