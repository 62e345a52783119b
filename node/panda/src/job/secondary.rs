//! Secondary inputs: datasets from which each job also gets files, beside those by which the task is split.

use crate::http::reply::Refusal;
use crate::job::params::{Params, input_items, is_set, positive};
use crate::job::spec;
use crate::job::split::{JobInput, chosen_of};
use serde_json::Value;

/// A secondary input.
pub struct Stream<'a> {
    pub item: &'a Params,
    pub all: Vec<&'a Value>,
    /// Files for each job or, if `by_ratio`, for each file that the job has of the primary input.
    count: usize,
    by_ratio: bool,
}

impl<'a> Stream<'a> {
    pub fn all(params: &'a Params) -> Result<Vec<Stream<'a>>, Refusal> {
        let stream = |item: &'a Params| {
            let files = item.get("files").and_then(Value::as_array).into_iter().flatten().collect();
            let each = positive(item, "nFilesPerJob");
            let count = each.or(positive(item, "ratio")).unwrap_or(1);
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            Ok(Stream { item, all: chosen_of(item, files)?, count, by_ratio: each.is_none() })
        };
        input_items(params).1.map(stream).collect()
    }

    /// Whether the placeholder `${NAME}` stands for its files.
    pub fn is_named(&self, name: &str) -> bool {
        spec::text(self.item, "value").contains(&format!("${{{name}}}"))
    }

    /// Where the files of a job begin, and how many it gets.
    fn range(&self, position: u32, own: &JobInput<'_>) -> (usize, usize) {
        match self.by_ratio && !own.files.is_empty() {
            true => (own.at.saturating_mul(self.count), own.files.len().saturating_mul(self.count)),
            false => ((position as usize).saturating_mul(self.count), self.count),
        }
    }

    /// The files for the job at `position`. After the last file, the list starts over.
    pub fn files(&self, position: u32, own: &JobInput<'_>) -> Vec<&'a Value> {
        let (start, count) = self.range(position, own);
        let start = start.checked_rem(self.all.len()).unwrap_or(0);
        self.all.iter().cycle().skip(start).take(count.min(self.all.len())).copied().collect()
    }

    /// Refuses a stream that lacks files for the job at `last`.
    pub fn check(&self, params: &Params, last: u32, own: &JobInput<'_>) -> Result<(), Refusal> {
        let dataset = spec::text(self.item, "dataset");
        let (start, count) = self.range(last, own);
        let wanted = start.saturating_add(count);
        let again = is_set(self.item.get("reusable").unwrap_or(&Value::Null))
            || params.get("reuseSecOnDemand").is_some_and(is_set);
        match self.all.len() {
            0 => Err(Refusal::new(format!(
                "moso cannot look up the files of the secondary dataset {dataset}: list them in the task, or set \
                 `rucio` in the node configuration"
            ))),
            files if files < count || files < wanted && !again => Err(Refusal::new(format!(
                "the secondary dataset {dataset} has {files} files, but the jobs need {wanted}: use fewer files \
                 per job, or allow files to be reused (reusable)"
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::generate::split_task;
    use crate::job::params::name_of;
    use crate::job::split::chosen;
    use serde_json::json;

    /// The secondary files of each job, or why the task is refused.
    fn jobs(params: &Value) -> Result<Vec<String>, String> {
        let params = params.as_object().unwrap();
        let (split_rule, jobs) = split_task(params).map_err(|refusal| refusal.message)?;
        let files = chosen(params).unwrap();
        let streams = Stream::all(params).unwrap();
        let names = |position| {
            let own = split_rule.job_input(&files, position);
            streams.iter().flat_map(|stream| stream.files(position, &own)).map(name_of).collect()
        };
        Ok((0..jobs).map(names).collect())
    }

    #[test]
    fn each_job_gets_files_of_secondary_inputs() {
        let task = |item: Value, more: Value| {
            let mut second =
                json!({"param_type": "input", "value": "${DB}", "dataset": "db", "files": ["1", "2", "3"]});
            second.as_object_mut().unwrap().extend(item.as_object().unwrap().clone());
            let first =
                json!({"param_type": "input", "value": "${IN}", "dataset": "in", "files": ["a", "b", "c", "d", "e"]});
            let mut params = json!({"nFilesPerJob": 2, "reuseSecOnDemand": true, "jobParameters": [first, second]});
            params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            params
        };
        for (item, more, expected) in [
            (json!({"nFilesPerJob": 1}), json!({}), Ok(&["1", "2", "3"][..])),
            (json!({"nFilesPerJob": 2}), json!({}), Ok(&["12", "31", "23"])),
            (json!({"ratio": 1}), json!({}), Ok(&["12", "31", "2"])),
            (json!({}), json!({"nFilesPerJob": 3}), Ok(&["123", "12"])),
            (json!({"offset": 1, "nFilesPerJob": 1}), json!({}), Ok(&["2", "3", "2"])),
            (json!({"include": "3", "nFilesPerJob": 1}), json!({"nFilesPerJob": 5}), Ok(&["3"])),
            (json!({"nFilesPerJob": 2}), json!({"reuseSecOnDemand": false}), Err("has 3 files, but the jobs need 6")),
            (json!({"nFilesPerJob": 4}), json!({}), Err("has 3 files")),
            (json!({"files": []}), json!({}), Err("cannot look up the files of the secondary dataset db")),
        ] {
            let found = jobs(&task(item.clone(), more));
            match (found, expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{item}"),
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{found}"),
                (found, _) => panic!("{item}: {found:?}"),
            }
        }
        let mut apart = task(json!({"nFilesPerJob": 1}), json!({"noInput": true, "nJobs": 2}));
        apart["jobParameters"].as_array_mut().unwrap().remove(0);
        assert_eq!(jobs(&apart), Ok(vec!["1".to_owned(), "2".to_owned()]));
    }
}
