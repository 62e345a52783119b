//! What `moso doctor` has found.

use crate::format::health::Problem;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Ok,
    /// It will do harm, or may.
    Warning,
    Problem,
}

#[derive(Debug, Serialize)]
pub struct Finding {
    verdict: Verdict,
    text: String,
    /// What to do, unless the text says it.
    #[serde(skip_serializing_if = "String::is_empty")]
    advice: String,
}

#[derive(Debug, Default, Serialize)]
pub struct Report {
    findings: Vec<Finding>,
}

impl Report {
    pub fn add(&mut self, verdict: Verdict, text: impl Into<String>, advice: impl Into<String>) {
        self.findings.push(Finding { verdict, text: text.into(), advice: advice.into() });
    }

    pub fn ok(&mut self, text: impl Into<String>) {
        self.add(Verdict::Ok, text, "");
    }

    pub fn warning(&mut self, text: impl Into<String>, advice: impl Into<String>) {
        self.add(Verdict::Warning, text, advice);
    }

    pub fn problem(&mut self, text: impl Into<String>, advice: impl Into<String>) {
        self.add(Verdict::Problem, text, advice);
    }

    pub fn extend(&mut self, problems: impl IntoIterator<Item = Problem>) {
        for Problem { text, advice, urgent } in problems {
            self.add(if urgent { Verdict::Problem } else { Verdict::Warning }, text, advice);
        }
    }

    pub fn count(&self, verdict: Verdict) -> usize {
        self.findings.iter().filter(|finding| finding.verdict == verdict).count()
    }

    pub fn render(&self) -> String {
        let line = |Finding { verdict, text, advice }: &Finding| {
            let word = match verdict {
                Verdict::Ok => "ok",
                Verdict::Warning => "warning",
                Verdict::Problem => "PROBLEM",
            };
            // Texts quote certificates, tokens and other servers.
            let printable = |line: &str| line.replace(char::is_control, " ");
            let lines: Vec<_> = text.lines().chain(advice.lines()).map(printable).collect();
            format!("{word:9}{}\n", lines.join("\n         "))
        };
        self.findings.iter().map(line).collect()
    }
}
