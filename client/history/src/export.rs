//! The groups of a query as a table, as CSV, as JSON and as Parquet.

use crate::error::{Error, Result};
use crate::query::{Group, Query};
use parquet::data_type::{ByteArray, ByteArrayType, DoubleType};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde_json::{Map, Value};
use std::sync::Arc;

/// The headings that follow those of the query's columns.
const FIGURES: [&str; 10] = [
    "jobs",
    "finished",
    "mean_wait_s",
    "mean_run_s",
    "cpu_hours",
    "run_hours",
    "memory_gib_hours",
    "core_hours",
    "attempts",
    "failed_attempts",
];

impl Query {
    /// The headings of [`rows`](Self::rows): the query's columns, then the figures.
    pub fn headings(&self) -> Vec<&str> {
        self.by.iter().map(String::as_str).chain(FIGURES).collect()
    }

    /// A row of cells for each group.
    pub fn rows(&self, groups: &[Group]) -> Vec<Vec<String>> {
        let row = |(group, sum): &Group| {
            let mean_s = |ms: u64| format!("{:.1}", ms as f64 / sum.jobs.max(1) as f64 / 1_000.0);
            let hours = |ms: u64| format!("{:.2}", ms as f64 / 3_600_000.0);
            let mut row = group.clone();
            row.extend([sum.jobs.to_string(), sum.finished.to_string(), mean_s(sum.wait_ms), mean_s(sum.last_run_ms)]);
            row.extend(
                [sum.cpu_ms, sum.run_ms, sum.memory_mib_s.saturating_mul(1_000) / 1_024, sum.core_ms].map(hours),
            );
            row.extend([sum.attempts, sum.failed_attempts].map(|count| count.to_string()));
            row
        };
        groups.iter().map(row).collect()
    }

    /// The groups as comma-separated values, in which no text of a user is a formula for a spreadsheet.
    pub fn csv(&self, groups: &[Group]) -> String {
        const IN_MEMORY: &str = "text can always be written to memory";
        // Spreadsheets of some countries also split cells at semicolons.
        let rows = self.rows(groups);
        let has_semicolon = rows.iter().flatten().any(|cell| cell.contains(';'));
        let quotes = if has_semicolon { csv::QuoteStyle::NonNumeric } else { csv::QuoteStyle::Necessary };
        let mut file = csv::WriterBuilder::new().flexible(true).quote_style(quotes).from_writer(Vec::new());
        file.write_record(self.headings()).expect(IN_MEMORY);
        for row in rows {
            file.write_record(row.into_iter().map(disarm)).expect(IN_MEMORY);
        }
        String::from_utf8(file.into_inner().expect(IN_MEMORY)).expect(IN_MEMORY)
    }

    /// The groups as JSON objects, with the figures as numbers.
    pub fn objects(&self, groups: &[Group]) -> Vec<Map<String, Value>> {
        let object = |row: Vec<String>| {
            let cells = self.headings().into_iter().zip(row).enumerate().map(|(at, (heading, cell))| {
                let number = cell.parse::<serde_json::Number>().ok().filter(|_| at >= self.by.len());
                (heading.to_owned(), number.map_or_else(|| Value::from(cell), Value::Number))
            });
            cells.collect()
        };
        self.rows(groups).into_iter().map(object).collect()
    }

    /// The groups as a Parquet file.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a column's name cannot be that of a Parquet column.
    pub fn parquet(&self, groups: &[Group]) -> Result<Vec<u8>> {
        self.write_parquet(&self.rows(groups)).map_err(|error| Error::Invalid(error.to_string()))
    }

    fn write_parquet(&self, rows: &[Vec<String>]) -> parquet::errors::Result<Vec<u8>> {
        let fields = self.headings().into_iter().enumerate().map(|(at, heading)| match at < self.by.len() {
            true => format!("REQUIRED BYTE_ARRAY {heading} (STRING);"),
            false => format!("REQUIRED DOUBLE {heading};"),
        });
        let schema = parse_message_type(&format!("message group {{ {} }}", fields.collect::<String>()))?;
        let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::default())?;
        let (mut part, mut at) = (file.next_row_group()?, 0);
        while let Some(mut column) = part.next_column()? {
            if at < self.by.len() {
                let texts: Vec<ByteArray> = rows.iter().map(|row| row[at].as_str().into()).collect();
                column.typed::<ByteArrayType>().write_batch(&texts, None, None)?;
            } else {
                let numbers: Vec<f64> = rows.iter().map(|row| row[at].parse().unwrap_or(f64::NAN)).collect();
                column.typed::<DoubleType>().write_batch(&numbers, None, None)?;
            }
            column.close()?;
            at += 1;
        }
        part.close()?;
        file.into_inner()
    }
}

/// Keeps a spreadsheet from running a text as a formula.
fn disarm(cell: String) -> String {
    let is_formula = cell.starts_with(['=', '+', '-', '@', '\t', '\r']) && cell.parse::<f64>().is_err();
    if is_formula { format!("'{cell}") } else { cell }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sum::Sum;

    #[test]
    fn texts_of_users_stay_texts_in_a_spreadsheet() {
        let line = |cells: [&str; 3]| {
            let group = (cells.map(str::to_owned).to_vec(), Sum { jobs: 1, ..Sum::default() });
            Query::by(["a", "b", "c"]).csv(&[group]).lines().nth(1).unwrap().to_owned()
        };
        assert_eq!(line(["=1+1", "a,\"b\"", "-7"]), "'=1+1,\"a,\"\"b\"\"\",-7,1,0,0.0,0.0,0.00,0.00,0.00,0.00,0,0");
        assert!(line(["x;=1+1", "y", "-7"]).starts_with("\"x;=1+1\",\"y\",-7,1,"));
    }
}
