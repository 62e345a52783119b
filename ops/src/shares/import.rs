//! Imports shares from PanDA's table GLOBAL_SHARES, saved as CSV.

use super::rules;
use crate::format::parse;
use anyhow::{Context, Result, anyhow, bail};
use moso_client::Client;
use moso_proto::object::share_rules::{ShareRule, ShareRules};
use moso_proto::object::{Share, Subject, User, kind};
use serde::Serialize;
use std::collections::HashMap;
use std::path::Path;

type ToSubject = fn(&str) -> Subject<'_>;

/// Columns by which PanDA finds a job's share, and the objects that do the same here.
const RULES: [(&str, Option<ToSubject>); 8] = [
    ("prodsourcelabel", Some(|name| Subject::Label(name))),
    ("workinggroup", Some(|name| Subject::Group(name))),
    ("campaign", None),
    ("processingtype", None),
    ("transpath", None),
    ("rtype", None),
    ("vo", None),
    ("queue_id", None),
];
/// Those of the columns that a rule can have, with its names for them.
const PATTERNS: [(&str, &str); 4] = [
    ("prodsourcelabel", "label"),
    ("workinggroup", "group"),
    ("campaign", "campaign"),
    ("processingtype", "processing_type"),
];
/// Maximum depth of the tree of shares.
const DEPTH_MAX: usize = 10;

#[derive(Debug, PartialEq, Serialize)]
pub struct Row {
    pub share: String,
    pub target: f64,
    /// Users, groups and labels whose jobs belong to the share.
    pub takes: Vec<String>,
    /// For conditions that need more than these.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<ShareRule>,
    /// Conditions that moso cannot check.
    pub by_hand: Vec<String>,
}

/// Creates or updates the shares in a file, unless this is a dry run.
pub async fn import(client: &Client, file: &Path, dry_run: bool) -> Result<Vec<Row>> {
    let cannot = || format!("cannot read {}", file.display());
    let rows = read(&moso_proto::text::read(file).with_context(cannot)?).with_context(cannot)?;
    for row in rows.iter().filter(|_| !dry_run) {
        client.put_object(kind::SHARE, &row.share, &Share { target: row.target }, None).await?;
        for name in &row.takes {
            client
                .change_or_create_object::<_, anyhow::Error>(kind::USER, name, |user: &mut User| {
                    user.share.clone_from(&row.share);
                    Ok(())
                })
                .await?;
        }
    }
    if !dry_run && rows.iter().any(|row| row.rule.is_some()) {
        let replace = |rules: &mut ShareRules| {
            rules.rows.retain(|rule| rows.iter().all(|row| row.rule.is_none() || row.share != rule.share));
            rules.rows.extend(rows.iter().filter_map(|row| row.rule.clone()));
            Ok(())
        };
        rules::change(client, replace).await?;
    }
    Ok(rows)
}

/// The header's position and its separator. A title may stand above it.
fn header(text: &str) -> Option<(usize, u8)> {
    let mut at = 0;
    for line in text.split_inclusive('\n') {
        for separator in *b",;\t|" {
            let cells = line.split(char::from(separator)).map(|cell| cell.trim().trim_matches('"').to_lowercase());
            let cells: Vec<String> = cells.collect();
            if ["name", "value", "parent"].iter().all(|wanted| cells.iter().any(|cell| cell == wanted)) {
                return Some((at, separator));
            }
        }
        at += line.len();
    }
    None
}

fn read(text: &str) -> Result<Vec<Row>> {
    let (at, separator) = header(text).context("cannot find a header line with the columns NAME, VALUE and PARENT")?;
    let mut lines = csv::ReaderBuilder::new();
    let mut lines = lines.delimiter(separator).flexible(true).trim(csv::Trim::All).from_reader(&text.as_bytes()[at..]);
    let columns: Vec<String> = lines.headers()?.iter().map(str::to_lowercase).collect();
    let mut found: Vec<HashMap<&str, String>> = Vec::new();
    for line in lines.records() {
        let line = line?;
        // An unquoted 12,5 or 1,000 would move the cells after it into other columns.
        if separator == b',' && is_split_number(&columns, &line) {
            let text = line.iter().collect::<Vec<_>>().join(&char::from(separator).to_string());
            bail!(
                "the line {text:?} has more cells than the header: write numbers such as 12.5 and 1000 without a comma"
            );
        }
        let cells = columns.iter().map(String::as_str).zip(line.iter().map(str::to_owned));
        found.extend(
            Some(cells.collect::<HashMap<_, _>>()).filter(|row| row.get("name").is_some_and(|n| !n.is_empty())),
        );
    }
    if found.is_empty() {
        bail!("there are no shares below the header");
    }
    let known: HashMap<String, &HashMap<&str, String>> =
        found.iter().map(|row| (row["name"].to_lowercase(), row)).collect();
    // The root is not a share itself.
    let mut root: Option<&str> = None;
    for row in &found {
        let parent = row.get("parent").map_or("", |parent| parent);
        if !known.contains_key(&parent.to_lowercase()) && !root.get_or_insert(parent).eq_ignore_ascii_case(parent) {
            let other = root.unwrap_or_default();
            bail!(
                "share {} has an undefined parent {parent:?}: every parent except the root ({other:?}) must have \
                 its own row",
                row["name"]
            );
        }
    }
    found.iter().map(|row| share(row, &known, separator)).collect()
}

/// Whether a line is longer than the header, and has digits in the cell after its value.
fn is_split_number(columns: &[String], line: &csv::StringRecord) -> bool {
    let after = columns.iter().position(|column| column == "value").and_then(|at| line.get(at + 1));
    line.len() > columns.len() && after.is_some_and(|cell| cell.trim_end_matches('%').parse::<u64>().is_ok())
}

/// Spreadsheets that write 12,5 separate their cells with something else than commas.
fn target(value: &str, separator: u8) -> Result<f64, String> {
    let with_point = (separator != b',').then(|| parse::target(&value.replace(',', ".")).ok()).flatten();
    with_point.map_or_else(|| parse::target(value), Ok)
}

fn share(row: &HashMap<&str, String>, known: &HashMap<String, &HashMap<&str, String>>, separator: u8) -> Result<Row> {
    let name = &*row["name"];
    let value = row.get("value").map_or("", |value| value);
    let target = target(value, separator).map_err(|why| anyhow!("invalid value for share {name}: {why}"))?;
    let above = std::iter::successors(Some(row), |row| known.get(&row.get("parent")?.to_lowercase()).copied());
    let mut path: Vec<String> = above.take(DEPTH_MAX + 1).map(|row| row["name"].replace('/', "-")).collect();
    if path.len() > DEPTH_MAX {
        bail!("{name}: its parent shares form a cycle, or are nested more than {DEPTH_MAX} levels deep");
    }
    path.reverse();
    let set = |column: &str| row.get(column).filter(|text| !text.is_empty());
    let conditions: Vec<_> = RULES.iter().filter_map(|(column, here)| Some((*column, *here, set(column)?))).collect();
    // PanDA's patterns are regular expressions, often a list of words.
    let is_word = |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let pattern = |(column, _, text): &(&str, _, &String)| {
        Some((PATTERNS.iter().find(|(known, _)| known == column)?.1.to_owned(), wildcards(text)?))
    };
    let mut found = Row { share: path.join("/"), target, takes: Vec::new(), rule: None, by_hand: Vec::new() };
    match (&conditions[..], conditions.iter().map(pattern).collect::<Option<Vec<_>>>()) {
        ([(_, Some(kind), text)], _) if text.split('|').all(is_word) => {
            found.takes = text.split('|').map(|word| kind(word).key().into_owned()).collect();
        }
        ([_, ..], Some(patterns)) => found.rule = Some(rules::rule(&found.share, &patterns)?),
        _ => found.by_hand = conditions.iter().map(|(column, _, text)| format!("{column}={text}")).collect(),
    }
    Ok(found)
}

/// Translates one of PanDA's regular expressions, which match at the start. `None`: it has more than words, `.`, `*`,
/// `|`, `^` and `$`.
fn wildcards(expression: &str) -> Option<String> {
    let one = |part: &str| {
        let part = part.strip_prefix('^').unwrap_or(part);
        let (part, rest) = part.strip_suffix('$').map_or((part, "*"), |whole| (whole, ""));
        // PanDA reads a star by itself as any characters too.
        let pieces = part.split("\\.").map(|piece| piece.replace(".*", "*").replace('.', "?"));
        let pattern = format!("{}{rest}", pieces.collect::<Vec<_>>().join(".")).replace("**", "*");
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-:.*?".contains(c);
        (!part.is_empty() && !part.contains('?') && pattern.chars().all(is_plain)).then_some(pattern)
    };
    Some(expression.split('|').map(one).collect::<Option<Vec<_>>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_translated_whole_or_named() {
        assert_eq!(wildcards(r"^mc2.\.x$|data.*|MC*").as_deref(), Some("mc2?.x,data*,MC*"));
        for conditions in ["(?!mc).*,", "mc?,", "mc,Reco_tf.py"] {
            let rows = read(&format!("name,value,parent,campaign,transpath\nx,1,,{conditions}\n")).unwrap();
            assert!(rows[0].rule.is_none() && rows[0].by_hand[0].starts_with("campaign="), "{rows:?}");
        }
    }

    #[test]
    fn pandas_shares_are_read_as_people_save_them() {
        let clean = "NAME,VALUE,PARENT,PRODSOURCELABEL,WORKINGGROUP,CAMPAIGN\nProduction,70,GLOBAL,,,\n\
            MC,60,Production,managed|test,,\nHiggs,12.5,Production,,AP_HIGG,\nReprocessing,20,Production,managed,,data26.*\n\
            Analysis,30,GLOBAL,user.*,,\n";
        let rows = read(clean).unwrap();
        let rule = |row: &Row| row.rule.as_ref().map(rules::conditions).unwrap_or_default();
        let shown: Vec<_> = rows.iter().map(|row| (&*row.share, row.target, row.takes.join(" "), rule(row))).collect();
        let text = |text: &str| text.to_owned();
        assert_eq!(
            shown,
            [
                ("Production", 70.0, text(""), text("")),
                ("Production/MC", 60.0, text("label:managed label:test"), text("")),
                ("Production/Higgs", 12.5, text("group:AP_HIGG"), text("")),
                ("Production/Reprocessing", 20.0, text(""), text("label=managed* campaign=data26*")),
                ("Analysis", 30.0, text(""), text("label=user*")),
            ]
        );
        let spreadsheet =
            format!("Shares of 2026\r\n\r\n{}", clean.replace(',', ";").replace("12.5", "12,5").replace('\n', "\r\n"));
        assert_eq!(read(&spreadsheet).unwrap(), rows);
        assert_eq!(read(&clean.to_lowercase().replacen(',', "\t", 0).replace(',', "\t")).unwrap().len(), rows.len());
        for (text, why) in [
            ("a,b\n1,2\n", "NAME"),
            ("name,value,parent\nx,much,\n", "invalid value for share x"),
            ("name,value,parent\nx,\"1,000\",\n", "write 1000 or 1"),
            ("name;value;parent\nx;1,000;\n", "write 1000 or 1"),
            ("name;value;parent\nx;1.000;\n", "write 1000 or 1"),
            ("name,value,parent\nx,\"1,5\",\n", "is ambiguous"),
            ("name,value,parent\nx,1,5,\n", "more cells"),
            ("name,parent,value\nx,,1,000\n", "more cells"),
            ("name,value,parent\nx,1,y\ny,1,x\n", "cycle"),
            ("name,value,parent\nx,1,root\ny,1,X\nz,1,x.\n", "share z has an undefined parent \"x.\""),
            ("name,value,parent\n\n", "no shares"),
        ] {
            assert!(format!("{:#}", read(text).unwrap_err()).contains(why), "{text}");
        }
    }
}
