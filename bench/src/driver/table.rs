//! Figures of several rounds, printed as Markdown tables of medians.

use super::meter::{COUNTS, CPU};
use super::report::Report;
use super::text::number;
use std::fmt;

/// Named values, in the order in which they were first added.
type Named<T> = Vec<(String, T)>;

#[derive(Default, serde::Serialize)]
pub struct Tables {
    /// By table, row and column.
    values: Named<Named<Named<Vec<f64>>>>,
    versions: Named<String>,
    /// The rates of the current round, by table and row.
    #[serde(skip)]
    round: Named<Named<f64>>,
}

fn entry<'a, T: Default>(list: &'a mut Named<T>, name: &str) -> &'a mut T {
    let at = list.iter().position(|(known, _)| known == name).unwrap_or(list.len());
    if at == list.len() {
        list.push((name.to_owned(), T::default()));
    }
    &mut list[at].1
}

impl Tables {
    pub fn add<'a>(&mut self, table: &str, row: &str, cells: impl IntoIterator<Item = (&'a str, f64)>) {
        let row = entry(entry(&mut self.values, table), row);
        cells.into_iter().for_each(|(column, value)| entry(row, column).push(value));
    }

    /// Adds the rate and the costs of a run.
    pub fn add_report(&mut self, table: &str, row: &str, report: &Report) {
        let costs = CPU.iter().chain(&COUNTS).filter_map(|(key, label, _)| Some((*label, *report.costs.get(key)?)));
        self.add(table, row, report.jobs_per_s.map(|rate| ("jobs/s", rate)).into_iter().chain(costs));
        entry(&mut self.round, table).extend(report.jobs_per_s.map(|rate| (row.to_owned(), rate)));
    }

    pub fn set_version(&mut self, row: &str, version: &str) {
        if !version.is_empty() {
            version.clone_into(entry(&mut self.versions, row));
        }
    }

    /// Ends a round of a table, and adds how its rates relate to those of the rows `bases`.
    pub fn end_round(&mut self, table: &str, bases: impl IntoIterator<Item = impl AsRef<str>>) {
        // A server that has failed has no rate in this round.
        let rates = std::mem::take(entry(&mut self.round, table));
        for base in bases {
            let Some((base, divisor)) = rates.iter().find(|(row, _)| row == base.as_ref()) else { continue };
            rates.iter().for_each(|(row, rate)| self.add(table, row, [(format!("× {base}").as_str(), rate / divisor)]));
        }
    }
}

fn quantile(values: &[f64], part: f64) -> f64 {
    let (mut sorted, place) = (values.to_vec(), (values.len() - 1) as f64 * part);
    sorted.sort_by(f64::total_cmp);
    sorted[place.floor() as usize].midpoint(sorted[place.ceil() as usize])
}

/// The median, and for ratios also the range.
fn cell(column: &str, values: &[f64]) -> String {
    match [0.5, 0.0, 1.0].map(|part| quantile(values, part)) {
        [median, least, most] if column.starts_with('×') => format!("{median:.2} ({least:.2} to {most:.2})"),
        [median, ..] => number(median),
    }
}

impl fmt::Display for Tables {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, rows) in self.values.iter().filter(|(_, rows)| !rows.is_empty()) {
            let mut columns: Named<()> = Vec::new();
            rows.iter().flat_map(|(_, row)| row).for_each(|(column, _)| *entry(&mut columns, column));
            let columns: Vec<&str> = columns.iter().map(|(column, ())| column.as_str()).collect();
            writeln!(out, "\n| {title} | {} |\n|---|{}", columns.join(" | "), "---|".repeat(columns.len()))?;
            for (name, row) in rows {
                let found = columns.iter().map(|column| row.iter().find(|(known, _)| known == column));
                let cells = found.map(|found| found.map(|(column, values)| cell(column, values)).unwrap_or_default());
                writeln!(out, "| {name} | {} |", cells.collect::<Vec<_>>().join(" | "))?;
            }
        }
        if !self.versions.is_empty() {
            writeln!(out, "\n| server | version |\n|---|---|")?;
        }
        self.versions.iter().try_for_each(|(name, version)| writeln!(out, "| {name} | {version} |"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_those_of_the_same_round() {
        let mut tables = Tables::default();
        for rates in [
            [None, Some(10.0)],
            [Some(900.0), None],
            [None, None],
            [Some(100.0), Some(50.0)],
            [Some(300.0), Some(100.0)],
        ] {
            for (row, rate) in ["moso", "Redis"].into_iter().zip(rates) {
                rate.inspect(|rate| tables.add_report("one", row, &Report::of_program(*rate)));
            }
            tables.end_round("one", ["Redis", "NATS"]);
        }
        let text = tables.to_string();
        assert!(
            text.ends_with("| Redis | 50.0 | 1.00 (1.00 to 1.00) |\n| moso | 300 | 2.50 (2.00 to 3.00) |\n"),
            "{text}"
        );
    }
}
