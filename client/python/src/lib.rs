//! The module `moso._native`, which binds the client crates. `moso/_native.pyi` describes it, and the rest of the package
//! gives it the shape that Python's users expect.

mod calls;
mod client;
mod environment;
mod error;
mod handler;
mod output;
mod queue;
mod retry;
mod runtime;
mod schedule;
mod spec;
mod tasks;
mod worker;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use super::{
        calls::{Calls, Ends, InOrder, NamedMap},
        client::Client,
        environment::{here_by_default, inherited_variables, unix_account},
        handler::TypedJob,
        output::Lines,
        queue::Queue,
        schedule::Schedules,
        worker::{Job, Worker},
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
