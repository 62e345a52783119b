//! Counts the items of a message's lists before it is decoded, because an empty item takes two bytes in a message but a
//! few hundred in memory.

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

const fn list(path: &'static [u32], max: usize, name: &'static str) -> List {
    List { path, max, name }
}

/// Maximum number of tags of all jobs in a call.
const TAGS_MAX: usize = 320_000;

impl Shape for v1::SubmitRequest {
    const LISTS: &'static [List] =
        &[list(&[3], 10_000, "jobs"), list(&[2, 8, 6], 1_000, "tags"), list(&[3, 3, 6], TAGS_MAX, "tags of jobs")];
}

impl Shape for v1::PlanRequest {
    const LISTS: &'static [List] = &[
        list(&[1, 3], 10_000, "jobs"),
        list(&[1, 2, 8, 6], 1_000, "tags"),
        list(&[1, 3, 3, 6], TAGS_MAX, "tags of jobs"),
        list(&[2, 4], 1_000, "rules"),
    ];
}

impl Shape for v1::SubmitFrame {
    const LISTS: &'static [List] = &[
        list(&[1], 4_096, "submissions"),
        list(&[1, 2, 3], 100_000, "jobs"),
        list(&[1, 2, 2, 8, 6], TAGS_MAX, "tags"),
        list(&[1, 2, 3, 3, 6], TAGS_MAX, "tags of jobs"),
    ];
}

impl Shape for v1::WorkerFrame {
    const LISTS: &'static [List] = &[
        list(&[2], 10_000, "results"),
        list(&[2, 5], 100_000, "errors of results"),
        list(&[4, 2], 10_000, "queues"),
        list(&[4, 10], 1_000, "tags"),
        list(&[4, 16], 1_000, "body types"),
        list(&[4, 17], 1_000, "endings"),
        list(&[4, 18], 1_000, "counts"),
        list(&[4, 19], 1_000, "counts"),
        list(&[6, 6], crate::progress::REPORTS_MAX, "progress reports"),
        list(&[7, 2], 1_000, "counts"),
        list(&[7, 3], 1_000, "counts"),
        list(&[8], crate::output::READS_MAX, "chunks of output"),
        list(&[9], crate::output::LOST_OUTPUTS_MAX, "outputs of lost attempts"),
    ];
}

impl Shape for v1::DemandRequest {
    const LISTS: &'static [List] = &[
        list(&[1, 2], 10_000, "queues"),
        list(&[1, 10], 1_000, "tags"),
        list(&[1, 16], 1_000, "body types"),
        list(&[1, 17], 1_000, "endings"),
        list(&[1, 18], 1_000, "counts"),
        list(&[1, 19], 1_000, "counts"),
    ];
}

impl Shape for v1::WorkerTokenRequest {
    const LISTS: &'static [List] = &[list(&[1], 10_000, "queues")];
}

impl Shape for v1::ListRequest {
    const LISTS: &'static [List] = &[list(&[1, 4], 1_000, "states")];
}

impl Shape for v1::ListAttemptsRequest {
    const LISTS: &'static [List] = &[list(&[1, 4], 1_000, "states")];
}

impl Shape for v1::ActRequest {
    const LISTS: &'static [List] = &[list(&[1, 4], 1_000, "states")];
}

impl Shape for v1::AgainRequest {
    const LISTS: &'static [List] = &[list(&[1, 4], 1_000, "states")];
}

impl Shape for v1::CountRequest {
    const LISTS: &'static [List] = &[list(&[1, 4], 1_000, "states")];
}

impl Shape for v1::NotifyRequest {
    const LISTS: &'static [List] = &[list(&[2], 1_000, "targets")];
}

impl Shape for v1::ExtendRequest {
    const LISTS: &'static [List] = &[list(&[6], 1_000, "files")];
}

impl Shape for v1::TaskSubmission {
    const LISTS: &'static [List] = &[
        list(&[1, 3], 1_000, "jobs"),
        list(&[1, 2, 8, 6], 1_000, "tags"),
        list(&[1, 3, 3, 6], 1_000, "tags of jobs"),
        list(&[2, 4], 1_000, "rules"),
        list(&[3, 3, 6], 1_000, "tags of the build"),
        list(&[3, 6], 1_000, "rules of the build"),
        list(&[4, 1, 3, 6], 1_000, "tags of the merge"),
        list(&[4, 1, 6], 1_000, "rules of the merge"),
        list(&[7], 1_000, "files"),
        list(&[8], 1_000, "targets"),
        list(&[9, 1, 3, 6], 1_000, "tags of the watch"),
        list(&[9, 1, 6], 1_000, "rules of the watch"),
        list(&[10, 3, 6], 1_000, "tags of the closing job"),
        list(&[10, 6], 1_000, "rules of the closing job"),
    ];
}

impl Shape for v1::ScheduleSpec {
    const LISTS: &'static [List] = &[
        list(&[6, 1, 3], 1_000, "jobs"),
        list(&[6, 1, 2, 8, 6], 1_000, "tags"),
        list(&[6, 1, 3, 3, 6], 1_000, "tags of jobs"),
        list(&[6, 2, 4], 1_000, "rules"),
        list(&[6, 3, 3, 6], 1_000, "tags of the build"),
        list(&[6, 3, 6], 1_000, "rules of the build"),
        list(&[6, 4, 1, 3, 6], 1_000, "tags of the merge"),
        list(&[6, 4, 1, 6], 1_000, "rules of the merge"),
        list(&[6, 7], 1_000, "files"),
        list(&[6, 8], 1_000, "targets"),
        list(&[6, 9, 1, 3, 6], 1_000, "tags of the watch"),
        list(&[6, 9, 1, 6], 1_000, "rules of the watch"),
        list(&[6, 10, 3, 6], 1_000, "tags of the closing job"),
        list(&[6, 10, 6], 1_000, "rules of the closing job"),
    ];
}

impl Shape for v1::AmendRequest {
    const LISTS: &'static [List] =
        &[list(&[2], 100, "steps"), list(&[2, 6, 6], 1_000, "tags"), list(&[3], 1_000, "files")];
}

impl Shape for v1::DryRunRequest {
    const LISTS: &'static [List] = &[list(&[1], 10_000, "changes")];
}

// Clients read it before they trust the node.
impl Shape for v1::LoginOffer {
    const LISTS: &'static [List] =
        &[list(&[2], 10_000, "authorities"), list(&[3], 1_000, "providers"), list(&[3, 9], 10_000, "authorities")];
}

macro_rules! without_lists {
    ($($message:ident)*) => { $(impl Shape for v1::$message {})* };
}

// Requests without lists, and replies: clients trust their cluster.
without_lists! {
    JobRequest TaskRequest PutObjectRequest ObjectKey ClusterRequest BackupRequest AuditRequest AuditList WorkersRequest
    SubmitReply SubmitAnswers JobView JobList TaskView TaskList Explanation ActReply AgainReply NodeFrame Object
    ObjectList ClusterReply BackupPart KeepRequest FilePart FileBytes FileView FileList CountReply WorkerList
    ScheduleKey PauseScheduleRequest ListSchedulesRequest ScheduleList ScheduleView OutputRequest OutputChunk
    NotifyReply EndedRequest EndedList InputsRequest Inputs FindRequest LoginOfferRequest MaxRunningRequest TaskIds
    StepBodyRequest StepBody DatasetsRequest DatasetList DatasetFilesRequest JobFilesRequest DatasetFileList
    DryRunReply BatchJobRequest JobIds DemandReply StopWorkersRequest StoppedWorkers AwaitRequest JobEnds WorkerToken
    AwaitFrame AwaitAnswers
}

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
        let needs = Some(v1::Needs { tags: texts(TAGS_MAX + 1), ..Default::default() });
        let task = Some(v1::TaskSpec { needs: needs.clone(), ..Default::default() });
        let jobs = vec![v1::JobSpec { needs, ..Default::default() }];
        let empty = v1::SubmitRequest::default;
        for (request, name) in
            [(v1::SubmitRequest { task, ..empty() }, "tags"), (v1::SubmitRequest { jobs, ..empty() }, "tags of jobs")]
        {
            assert_eq!(refused(request.clone()).name, name);
            assert_eq!(refused(v1::PlanRequest { request: Some(request.clone()), plan: None }).name, name);
            let submissions = vec![v1::NumberedSubmission { number: 1, request: Some(request) }];
            assert_eq!(refused(v1::SubmitFrame { submissions }).name, name);
        }
        let plan = Some(v1::Plan { rules: vec![v1::RetryRule::default(); 1_001], ..Default::default() });
        assert_eq!(refused(v1::PlanRequest { request: None, plan }).name, "rules");
        let selector = || Some(v1::Selector { states: texts(1_001), ..Default::default() });
        assert_eq!(refused(v1::ListRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::ActRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::AgainRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::CountRequest { selector: selector(), ..Default::default() }).name, "states");
        assert_eq!(refused(v1::NotifyRequest { targets: texts(1_001), ..Default::default() }).name, "targets");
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
