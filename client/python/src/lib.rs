//! The module `moso._native`, which binds the client crates. `moso/_native.pyi` describes it, and the rest of the package
//! gives it the shape that Python's users expect.

mod calls;
mod client;
mod environment;
mod error;
mod events;
mod handler;
mod options;
mod output;
mod queue;
mod request;
mod retry;
mod runtime;
mod schedule;
mod spec;
mod tasks;
mod testing;
mod trace;
mod worker;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use super::{
        calls::{Calls, Ends, InOrder, NamedMap},
        client::Client,
        environment::{here_by_default, inherited_variables, unix_account},
        handler::{Context, TypedJob},
        output::Lines,
        queue::{Listing, Queue},
        request::{Inbox, Request},
        schedule::Schedules,
        testing::{Recorder, TestJob},
        trace::TraceContext,
        worker::{Job, Worker},
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
