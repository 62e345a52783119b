//! Limits on what a job may cost, as in `bench/budget.json`.

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Default, serde::Deserialize)]
pub struct Budget(pub BTreeMap<String, f64>);

impl Budget {
    /// Without a file, nothing is limited.
    pub fn read(path: Option<&Path>, load: &str, costs: &[&str]) -> Result<Budget> {
        let Some(path) = path else { return Ok(Budget::default()) };
        let name = || path.display().to_string();
        let text = moso_fs::text::read(path).with_context(name)?;
        let mut all: BTreeMap<String, Budget> = serde_json::from_str(&text).with_context(name)?;
        let budget = all.remove(load).with_context(|| {
            format!("{} does not define a performance budget for the workload {load:?}: add one", name())
        })?;
        for cost in budget.0.keys() {
            ensure!(costs.contains(&&**cost), "{} names the unknown cost {cost:?}: use {}", name(), costs.join(", "));
        }
        Ok(budget)
    }

    /// The names of the costs that exceed their limits, or were not measured.
    pub fn exceeded(&self, cost: impl Fn(&str) -> Option<f64>) -> Vec<String> {
        let over = self.0.iter().filter(|(name, most)| cost(name).is_none_or(|cost| cost > **most));
        over.map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_or_unknown_cost_exceeds_the_budget() {
        let budget: Budget = serde_json::from_str(r#"{"equal": 2, "higher": 1.9, "unknown": 9}"#).unwrap();
        assert_eq!(budget.exceeded(|name| (name != "unknown").then_some(2.0)), ["higher", "unknown"]);
    }
}
