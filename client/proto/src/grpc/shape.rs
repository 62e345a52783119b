//! Counts the items of a message's lists before it is decoded, because an empty item takes two bytes in a message but a
//! few hundred in memory. The `.proto` files declare the limits with `@limit`.

use crate::v1;

/// A list in a message. Lists inside another list's items count together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct List {
    /// Field numbers that lead to the list.
    pub path: &'static [u32],
    /// Largest number of items.
    pub max: usize,
    /// Name for error messages.
    pub name: &'static str,
}

/// A message whose lists are counted before it is decoded.
pub trait Shape {
    /// The lists whose items take much more memory than bytes.
    const LISTS: &'static [List] = &[];
}

include!("../../generated/shapes.rs");

/// The first list of `M` that has too many items. Malformed messages are scanned up to the first error; decoding
/// reports it.
pub fn too_long<M: Shape>(bytes: &[u8]) -> Option<&'static List> {
    // An item takes at least two bytes.
    M::LISTS.iter().find(|list| bytes.len() > 2 * list.max && count(bytes, list.path, list.max) > list.max)
}

/// Counts the items at the end of the path, and stops soon after `max`.
fn count(bytes: &[u8], path: &[u32], max: usize) -> usize {
    const DELIMITED: u64 = 2;
    let Some((&wanted, rest)) = path.split_first() else { return 1 };
    let (mut left, mut items) = (bytes, 0);
    while items <= max
        && let Some(key) = varint(&mut left)
    {
        let length = match key & 7 {
            0 => varint(&mut left).map(|_| 0),
            1 => Some(8),
            DELIMITED => varint(&mut left).and_then(|length| usize::try_from(length).ok()),
            5 => Some(4),
            // Protobuf groups, which no message uses.
            _ => Some(0),
        };
        let Some((value, after)) = length.and_then(|length| left.split_at_checked(length)) else { break };
        left = after;
        if key & 7 == DELIMITED && key >> 3 == u64::from(wanted) {
            items += count(value, rest, max);
        }
    }
    items
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    fn jobs(count: usize) -> v1::SubmitRequest {
        v1::SubmitRequest { jobs: vec![v1::JobSpec::default(); count], ..Default::default() }
    }

    #[test]
    fn items_are_counted_before_they_are_made() {
        let fits = jobs(10_000).encode_to_vec();
        assert_eq!(too_long::<v1::SubmitRequest>(&fits), None);
        // The shortest message that takes the most memory.
        let bomb = [26u8, 0].repeat(4 << 20);
        assert_eq!(too_long::<v1::SubmitRequest>(&bomb).unwrap().name, "jobs");
        let submission = |number| v1::NumberedSubmission { number, request: Some(jobs(9_000)) };
        let frame = |count| v1::SubmitFrame { submissions: (0..count).map(submission).collect() }.encode_to_vec();
        assert_eq!(too_long::<v1::SubmitFrame>(&frame(11)), None);
        assert_eq!(too_long::<v1::SubmitFrame>(&frame(12)).unwrap().name, "jobs");
    }

    #[test]
    fn each_list_is_found_where_the_messages_have_it() {
        fn refused<M: Shape + Message>(message: M) -> &'static List {
            too_long::<M>(&message.encode_to_vec()).expect("a list is too long")
        }
        let texts = |count| vec![String::new(); count];
        let lease = |lease| refused(v1::WorkerFrame { lease: Some(lease), ..Default::default() }).name;
        assert_eq!(lease(v1::LeaseRequest { tags: texts(1_001), ..Default::default() }), "tags");
        assert_eq!(lease(v1::LeaseRequest { queues: texts(10_001), ..Default::default() }), "queues");
        let needs = Some(v1::Needs { tags: texts(320_001), ..Default::default() });
        let task = Some(v1::TaskSpec { needs: needs.clone(), ..Default::default() });
        let jobs = vec![v1::JobSpec { needs, ..Default::default() }];
        let empty = v1::SubmitRequest::default;
        for (request, name) in
            [(v1::SubmitRequest { task, ..empty() }, "tags"), (v1::SubmitRequest { jobs, ..empty() }, "tags of jobs")]
        {
            assert_eq!(refused(request.clone()).name, name);
            let submissions = vec![v1::NumberedSubmission { number: 1, request: Some(request) }];
            assert_eq!(refused(v1::SubmitFrame { submissions }).name, name);
        }
        let plan = Some(v1::Plan { rules: vec![v1::RetryRule::default(); 1_001], ..Default::default() });
        assert_eq!(refused(v1::SubmitRequest { plan, ..empty() }).name, "rules");
        let selector = || Some(v1::Selector { states: texts(1_001), ..Default::default() });
        assert_eq!(refused(v1::ListRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::ActRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::CountRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::NotifyRequest { targets: texts(1_001), ..Default::default() }).name, "targets");
    }

    #[test]
    fn workers_may_send_as_many_items_as_their_constants_say() {
        let max = |name| v1::WorkerFrame::LISTS.iter().find(|list| list.name == name).unwrap().max;
        assert_eq!(max("progress reports"), crate::progress::REPORTS_MAX);
        assert_eq!(max("chunks of output"), crate::output::READS_MAX);
        assert_eq!(max("outputs of lost attempts"), crate::output::LOST_OUTPUTS_MAX);
    }

    #[test]
    fn other_fields_are_passed_over() {
        let error = v1::ErrorPair { source: "exe".into(), code: -1, text: "x".repeat(300) };
        let result = v1::JobResult {
            job_id: 7,
            exit_code: -9,
            errors: vec![error; 12],
            output: vec![0xff; 999].into(),
            ..Default::default()
        };
        let frame = v1::WorkerFrame { results: vec![result; 50], ..Default::default() }.encode_to_vec();
        assert_eq!(count(&frame, &[2], 1_000), 50);
        assert_eq!(count(&frame, &[2, 5], 1_000), 600);
        assert_eq!(count(&frame, &[2, 5], 100), 108, "counting stops at the end of the item");
    }

    #[test]
    fn what_is_no_message_is_left_to_those_who_read_it() {
        for bytes in
            [&[26][..], &[26, 200], &[0xff; 12], &[26, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]]
        {
            assert_eq!(too_long::<v1::SubmitRequest>(bytes), None, "{bytes:?}");
        }
    }
}
