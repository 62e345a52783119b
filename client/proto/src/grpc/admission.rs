//! The classes by which an overloaded node admits calls. The `.proto` files declare them with `@admission`.

/// Determines how much memory a call reserves, and at which load it is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Admission {
    /// Reads or changes something, and has a small reply.
    Small,
    /// Adds jobs.
    Submission,
    /// A stream of submissions.
    SubmissionStream,
    /// A stream of requests for the ends of jobs.
    AwaitStream,
    /// Stores a file, which may be the result of a running job.
    Upload,
    /// A worker's session, which is refused last.
    Session,
    /// The call with which every client connects.
    Discovery,
    /// Has a large reply.
    List,
    /// Has a large reply that running jobs need.
    WorkerList,
    /// Mostly waits, and has a reply of medium size.
    LongPoll,
}

impl Admission {
    /// The class of a method such as `/moso.v1.Jobs/Submit`, or `None` if it is not a part of moso's API.
    pub fn of(path: &str) -> Option<Admission> {
        declared(path)
    }
}

include!("../../generated/admissions.rs");
