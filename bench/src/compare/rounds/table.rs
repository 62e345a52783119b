//! Figures of several rounds, printed as Markdown tables of medians.

use std::fmt;

pub const CPU: &str = "servers' CPU per job, µs";
pub const CLIENTS_CPU: &str = "clients' CPU per job, µs";

/// Named values, in the order in which they were first added.
type Named<T> = Vec<(String, T)>;

#[derive(Default, serde::Serialize)]
pub struct Tables {
    /// By table, row and column.
    values: Named<Named<Named<Vec<f64>>>>,
    versions: Named<String>,
}

fn entry<'a, T: Default>(list: &'a mut Named<T>, name: &str) -> &'a mut T {
    let at = list.iter().position(|(known, _)| known == name).unwrap_or(list.len());
    if at == list.len() {
        list.push((name.to_owned(), T::default()));
    }
    &mut list[at].1
}

impl Tables {
    pub fn add(&mut self, table: &str, row: &str, cells: &[(&str, f64)]) {
        let row = entry(entry(&mut self.values, table), row);
        cells.iter().for_each(|(column, value)| entry(row, column).push(*value));
    }

    pub fn set_version(&mut self, row: &str, version: &str) {
        if !version.is_empty() {
            version.clone_into(entry(&mut self.versions, row));
        }
    }

    /// Adds how the latest values of a column relate to that of the row that begins with `base`, if there is one.
    pub fn relate(&mut self, table: &str, column: &str, base: &str) {
        let rows = entry(&mut self.values, table);
        // A server that has failed has no value for this round.
        let rounds = rows.iter_mut().map(|(_, row)| entry(row, column).len()).max().unwrap_or(0);
        let latest = |row: &mut Named<Vec<f64>>| entry(row, column).get(rounds.saturating_sub(1)).copied();
        let found = rows.iter_mut().find(|(name, _)| name.starts_with(base));
        let Some(divisor) = found.and_then(|(_, row)| latest(row)) else { return };
        for (_, row) in rows {
            let ratio = latest(row).map(|value| value / divisor);
            entry(row, &format!("× {base}")).extend(ratio);
        }
    }
}

pub fn quantile(values: &[f64], part: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get((sorted.len().saturating_sub(1) as f64 * part).round() as usize).copied().unwrap_or(f64::NAN)
}

/// The median, and for ratios also the range.
fn cell(column: &str, values: &[f64]) -> String {
    match [0.5, 0.0, 1.0].map(|part| quantile(values, part)) {
        [median, least, most] if column.starts_with('×') => format!("{median:.2} ({least:.2} to {most:.2})"),
        [median, ..] if median < 10.0 => format!("{median:.2}"),
        [median, ..] => format!("{median:.0}"),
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
        for (moso, redis) in [(100.0, 50.0), (300.0, 100.0), (50.0, 50.0)] {
            tables.add("one", "moso", &[("jobs/s", moso), ("KB", 7.0)]);
            tables.add("one", "Redis", &[("jobs/s", redis)]);
            tables.relate("one", "jobs/s", "Redis");
            tables.relate("one", "jobs/s", "NATS");
        }
        // Redis fails in the fourth round.
        tables.add("one", "moso", &[("jobs/s", 10.0)]);
        tables.relate("one", "jobs/s", "Redis");
        let text = tables.to_string();
        assert!(text.contains("| moso | 100 | 7.00 | 2.00 (1.00 to 3.00) |\n"), "{text}");
        assert!(text.ends_with("| Redis | 50 |  | 1.00 (1.00 to 1.00) |\n"), "{text}");
    }
}
