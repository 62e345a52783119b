//! Reads the transcripts: recorded exchanges of PanDA's real programs.

use serde_json::Value;
use std::path::PathBuf;

#[derive(Debug)]
pub struct Exchange {
    /// Number and time, to find it in the transcript.
    pub title: String,
    pub verb: String,
    /// Includes the query.
    pub path: String,
    pub gzip: bool,
    pub form: bool,
    /// `None`: there was no body, or the transcript does not have all of it.
    pub body: Option<Value>,
    /// The transcript has only a part of the body.
    pub cut: bool,
    pub code: u16,
    pub reply: String,
}

/// Text of a transcript.
pub fn text(file: &str) -> String {
    let beside = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../shared/reference/panda-transcripts");
    let folder = std::env::var_os("MOSO_PANDA_TRANSCRIPTS").map_or_else(|| beside.into(), PathBuf::from);
    let text = std::fs::read_to_string(folder.join(file));
    text.unwrap_or_else(|error| panic!("{}/{file}: {error}; see MOSO_PANDA_TRANSCRIPTS", folder.display()))
}

/// The first code block of this language.
fn fenced<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("```{word}\n"))?;
    rest.split_once("\n```").map(|(inside, _)| inside)
}

/// Reads the exchanges under a heading.
pub fn read(file: &str, from: &str) -> Vec<Exchange> {
    let text = text(file);
    let (_, text) = text.split_once(from).unwrap_or_else(|| panic!("{file} has no line {from:?}"));
    // The next heading is about another server.
    let text = text.split("\n## ").next().unwrap();
    let mut exchanges = Vec::new();
    for part in text.split("\n### ").skip(1) {
        let (title, rest) = part.split_once('\n').unwrap();
        let Some((_, request)) = title.split_once('`') else { continue };
        let (request, code) = request.split_once("` -> ").unwrap();
        let (verb, path) = request.split_once(' ').unwrap();
        let (head, reply) = rest.split_once("\nresponse (").unwrap();
        let written = fenced(head, "json");
        let body = written.and_then(|body| serde_json::from_str(body).ok());
        let reply = fenced(reply, "json").or_else(|| fenced(reply, "text")).unwrap_or_default();
        exchanges.push(Exchange {
            title: title.to_owned(),
            verb: verb.to_owned(),
            path: path.to_owned(),
            gzip: head.contains("**gzip body"),
            form: head.contains("x-www-form-urlencoded"),
            cut: written.is_some_and(|body| body.contains("...\"")),
            body,
            code: code.trim().parse().unwrap(),
            reply: reply.to_owned(),
        });
    }
    exchanges
}
