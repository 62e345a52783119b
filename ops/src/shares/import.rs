//! Imports shares from PanDA's table GLOBAL_SHARES, saved as CSV.

use super::rules;
use crate::format::parse;
use anyhow::{Context, Result, anyhow, bail};
use moso_client::Client;
use moso_data::parameters::csv::Table;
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
    let rows = read(&moso_fs::text::read(file).with_context(cannot)?).with_context(cannot)?;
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

fn read(text: &str) -> Result<Vec<Row>> {
    let table = Table::new(text)?;
    let columns: Vec<String> = table.names().map(str::to_lowercase).collect();
    let mut found: Vec<HashMap<&str, String>> = Vec::new();
    let rows = table.rows().collect::<Result<Vec<_>, _>>()?;
    if ["name", "value", "parent"].iter().any(|wanted| columns.iter().filter(|column| column == wanted).count() != 1) {
        bail!("line {}: the first row must name each of the columns NAME, VALUE and PARENT once", table.line());
    }
    for (line, values) in rows {
        let row: HashMap<_, _> = columns.iter().map(String::as_str).zip(values).collect();
        let name = &row["name"];
        if name.is_empty() {
            bail!("line {line}: the share has no name: give it one, or delete the line");
        }
        if found.iter().any(|other| other["name"].eq_ignore_ascii_case(name)) {
            bail!("line {line}: share {name} already has a row: rename or delete one of them");
        }
        found.push(row);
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
    found.iter().map(|row| share(row, &known, !table.is_comma_separated())).collect()
}

/// Spreadsheets that write 12,5 separate their cells with something else than commas.
fn target(value: &str, decimal_comma: bool) -> Result<f64, String> {
    let with_point = decimal_comma.then(|| parse::target(&value.replace(',', ".")).ok()).flatten();
    with_point.map_or_else(|| parse::target(value), Ok)
}

fn share(
    row: &HashMap<&str, String>,
    known: &HashMap<String, &HashMap<&str, String>>,
    decimal_comma: bool,
) -> Result<Row> {
    let name = &*row["name"];
    let value = row.get("value").map_or("", |value| value);
    let target = target(value, decimal_comma).map_err(|why| anyhow!("invalid value for share {name}: {why}"))?;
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
            format!(";;\r\n\r\n{}", clean.replace(',', ";").replace("12.5", "12,5").replace('\n', "\r\n"));
        assert_eq!(read(&spreadsheet).unwrap(), rows);
        assert_eq!(read(&clean.to_lowercase().replacen(',', "\t", 0).replace(',', "\t")).unwrap().len(), rows.len());
        for (text, why) in [
            ("a,b\n1,2\n", "NAME"),
            ("name,value,parent\nx,much,\n", "invalid value for share x"),
            ("name,value,parent\nx,\"1,000\",\n", "write 1000 or 1"),
            ("name;value;parent\nx;1,000;\n", "write 1000 or 1"),
            ("name;value;parent\nx;1.000;\n", "write 1000 or 1"),
            ("name,value,parent\nx,\"1,5\",\n", "is ambiguous"),
            ("name,value,parent\nx,1,5,\n", "line 2: the row has 4 cells"),
            ("name,parent,value\nx,,1,000\n", "line 2: the row has 4 cells"),
            ("Shares of 2026\nname,value,parent\nx,1,\n", "line 1: this may be a title"),
            ("name,value,parent\nx,1,\nTotal,1,\n", "line 3: this may be a row of totals"),
            ("name,value,parent\nx,1,\n,1,\n", "line 3: the share has no name"),
            ("name,value,parent\nx,1,\nX,2,\n", "line 3: share X already has a row"),
            ("name,value,parent\nx,1,y\ny,1,x\n", "cycle"),
            ("name,value,parent\nx,1,root\ny,1,X\nz,1,x.\n", "share z has an undefined parent \"x.\""),
            ("name,value,parent\n\n", "no shares"),
        ] {
            assert!(format!("{:#}", read(text).unwrap_err()).contains(why), "{text}");
        }
    }
}
