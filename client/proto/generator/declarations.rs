//! Turns the annotations in the comments of the `.proto` files into code, and refuses an RPC that lacks any.
//!
//! - `@admission CLASS` above an RPC names its variant of `Admission`.
//! - `@limit PATH MAX [NAME]` above a message limits the items of a list, at any depth. It also applies wherever the
//!   message is a part of another, unless that has its own limit for the list. `NAME` is for error messages.
//!
//! These are comments instead of custom options, so that clients can be generated without further imports.

use crate::Result;
use protox::prost_reflect::{Cardinality, DescriptorPool, FileDescriptor, Kind, MessageDescriptor};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// A repeated field whose items take much more memory than bytes.
struct List {
    numbers: Vec<u32>,
    path: String,
    /// The maximum number of items, and their name.
    limit: Option<(usize, String)>,
}

/// The text after each `keyword` in the comment above an element.
fn annotations(file: &FileDescriptor, element: &[i32], keyword: &str) -> Vec<String> {
    let locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let lines = locations.filter(|location| location.path == element).flat_map(|at| at.leading_comments().lines());
    lines.filter_map(|line| Some(line.trim().strip_prefix(keyword)?.trim().to_owned())).collect()
}

fn limits(message: &MessageDescriptor) -> Vec<String> {
    annotations(&message.parent_file(), message.path(), "@limit")
}

fn lists(message: &MessageDescriptor) -> Result<Vec<List>> {
    let mut found = Vec::new();
    for field in message.fields() {
        let (kind, name) = (field.kind(), field.name());
        if field.cardinality() == Cardinality::Repeated && matches!(kind, Kind::Message(_) | Kind::String | Kind::Bytes)
        {
            found.push(List { numbers: vec![field.number()], path: name.to_owned(), limit: None });
        }
        if let Kind::Message(inner) = kind {
            for List { numbers, path, limit } in lists(&inner)? {
                found.push(List {
                    numbers: [vec![field.number()], numbers].concat(),
                    path: format!("{name}.{path}"),
                    limit,
                });
            }
        }
    }
    for annotation in limits(message) {
        let invalid = || format!("{}: `@limit {annotation}` must name a list and a number", message.name());
        let mut words = annotation.splitn(3, ' ');
        let path = words.next().ok_or_else(invalid)?;
        let max = words.next().and_then(|max| max.parse().ok()).ok_or_else(invalid)?;
        let name = words.next().or(path.rsplit('.').next()).unwrap_or_default().replace('_', " ");
        found.iter_mut().find(|list| list.path == path).ok_or_else(invalid)?.limit = Some((max, name));
    }
    Ok(found)
}

/// The implementations of `Shape`.
pub fn shapes(pool: &DescriptorPool) -> Result<String> {
    let mut messages = BTreeMap::new();
    for service in pool.services() {
        for method in service.methods() {
            let (request, reply) = (method.input(), method.output());
            messages.insert(request.name().to_owned(), lists(&request)?);
            // Clients trust their cluster, so a reply is checked only if it declares limits itself.
            let of_reply = if limits(&reply).is_empty() { Vec::new() } else { lists(&reply)? };
            messages.entry(reply.name().to_owned()).or_insert(of_reply);
        }
    }
    let mut code = String::new();
    for (message, lists) in messages {
        if lists.is_empty() {
            writeln!(code, "impl Shape for v1::{message} {{}}")?;
            continue;
        }
        writeln!(code, "impl Shape for v1::{message} {{\n    const LISTS: &'static [List] = &[")?;
        for List { numbers, path, limit } in lists {
            let (max, name) =
                limit.ok_or(format!("{message} has a list without a limit: add `// @limit {path} MAX`"))?;
            writeln!(code, "        List {{ path: &{numbers:?}, max: {max}, name: {name:?} }},")?;
        }
        code += "    ];\n}\n";
    }
    Ok(code)
}

/// The function that finds the admission class of a method.
pub fn admissions(pool: &DescriptorPool) -> Result<String> {
    let mut code = "fn declared(path: &str) -> Option<Admission> {\n    Some(match path {\n".to_owned();
    for service in pool.services() {
        for method in service.methods() {
            let [class] = &annotations(&method.parent_file(), method.path(), "@admission")[..] else {
                return Err(format!("{} needs one comment `// @admission CLASS`", method.full_name()).into());
            };
            let words = class.split('_').filter_map(|word| word.split_at_checked(1));
            let variant: String = words.map(|(first, rest)| first.to_uppercase() + rest).collect();
            writeln!(code, "        \"/{}/{}\" => Admission::{variant},", service.full_name(), method.name())?;
        }
    }
    Ok(code + "        _ => return None,\n    })\n}\n")
}
