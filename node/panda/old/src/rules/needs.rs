//! The sizes of the jobs' input.

use super::Old;
use super::secondary::Stream;
use super::split::{self, JobInput, bytes_of};
use moso_panda::job::body::TaskBody;
use moso_panda::job::generate;
use moso_panda::job::needs::output_bytes;
use moso_panda::job::params::primary;
use moso_proto::v1::InputSizes;
use moso_queue::records::plan::feed::Largest;
use serde_json::Value;

pub fn largest(body: &TaskBody) -> Largest {
    let old = Old::of(body);
    let events = match &old.split_rule {
        Some(rule) if old.follows => rule.events,
        Some(rule) => rule.events_max(&split::chosen(body).unwrap_or_default()),
        None => 0,
    };
    Largest { events, input_mib: inputs(body, 0).map_or(0, |inputs| inputs.largest_mib()) }
}

/// The input that pilots copy for the jobs from position `first` on. `None`: no sizes are known, or the payload reads
/// its files from where they are.
pub fn inputs(body: &TaskBody, first: u32) -> Option<InputSizes> {
    inputs_of(body, first, |_| true)
}

/// The disk that the largest of the selected jobs needs, with its input, MiB. `None`: as for [`inputs`].
pub fn disk_mib_of(body: &TaskBody, is_selected: impl Fn(usize) -> bool) -> Option<u32> {
    Some(inputs_of(body, 0, is_selected)?.largest_mib().saturating_add(generate::disk_mib(body)))
}

/// Jobs that are not selected count as having no input.
fn inputs_of(body: &TaskBody, first: u32, is_selected: impl Fn(usize) -> bool) -> Option<InputSizes> {
    let (params, rule) = (&body.params, Old::of(body).list_rule()?);
    let files = split::chosen(body).ok()?;
    let streams = Stream::all(body, &files).ok()?;
    let is_copied = primary(params).is_some();
    let secondary = streams.iter().flat_map(|stream| &stream.all);
    files.iter().filter(|_| is_copied).chain(secondary).find_map(|file| bytes_of(file))?;
    let sum = |files: &[&Value]| files.iter().filter_map(|file| bytes_of(file)).fold(0, u64::saturating_add);
    let output = output_bytes(body);
    let of_job = |(position, own): (u32, JobInput<'_>)| {
        if !is_selected(position as usize) {
            return 0;
        }
        let secondary = streams.iter().map(|stream| sum(&stream.files(position, &own)));
        secondary.chain(is_copied.then(|| sum(own.files))).fold(output, u64::saturating_add)
    };
    let bytes = || (0..).zip(rule.job_inputs(&files)).skip(first as usize).map(of_job);
    Some(if first == 0 { InputSizes::of(bytes) } else { InputSizes::of_added(first, bytes) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{Rules, tests};
    use moso_panda::job::needs::{Defaults, of};
    use serde_json::json;

    fn body(params: &Value) -> TaskBody {
        let params = params.as_object().unwrap().clone();
        let (rule, _) = tests::plan(&params, Rules::V0_3, Defaults::default().input_bytes).unwrap();
        tests::with_rule(params, Rules::V0_3, rule)
    }

    #[test]
    fn the_run_time_is_that_of_the_job_with_the_most_events() {
        let params = json!({"cpuTime": 90, "pfnList": ["a^10", "b^80", "c^5"], "nFilesPerJob": 2});
        assert_eq!(of(&body(&params), &Defaults::default()).expected_s, 900);
    }

    #[test]
    fn secondary_input_counts_and_files_that_are_not_copied_do_not() {
        let files = |gib: &[u64]| gib.iter().map(|gib| json!({"lfn": "f", "fsize": gib << 30})).collect::<Vec<_>>();
        let input = |gib: &[u64]| json!({"param_type": "input", "dataset": "d", "files": files(gib), "reusable": true});
        let both = json!({"workDiskCount": 9, "jobParameters": [input(&[2, 2, 2]), input(&[1, 5])]});
        let sizes = InputSizes { usual_mib: 3 << 10, jobs: vec![1], mib: vec![7 << 10] };
        assert_eq!(inputs(&body(&both), 0), Some(sizes));
        assert_eq!(disk_mib_of(&body(&both), |job| job != 1), Some((3 << 10) + 9));
        assert_eq!(inputs(&body(&json!({"pfnList": files(&[2])})), 0), None);
    }
}
