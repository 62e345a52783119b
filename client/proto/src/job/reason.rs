//! Helpers for the enums that say why a job or task waits or has failed.

use crate::v1::JobCause;
use serde::{Serialize, Serializer};

impl JobCause {
    /// Whether an attempt that ends for this cause returns its job to the queue without having failed.
    pub fn returns_job(self) -> bool {
        matches!(self, JobCause::Released | JobCause::Postponed | JobCause::Unheld)
    }
}

/// Serializes the value of an enum by its name. Messages hold it as a number, which is kept if this version has no name
/// for it.
pub(crate) fn name<E: TryFrom<i32> + Serialize, S: Serializer>(number: &i32, out: S) -> Result<S::Ok, S::Error> {
    match E::try_from(*number) {
        Ok(value) => value.serialize(out),
        Err(_) => number.serialize(out),
    }
}

#[cfg(test)]
mod tests {
    use crate::v1::{Explanation, WaitCause};

    #[test]
    fn json_has_the_name_of_a_cause() {
        let shown = |cause| serde_json::to_value(Explanation { cause, ..Explanation::default() }).unwrap();
        assert_eq!(shown(WaitCause::NoFittingWorker.into())["cause"], "no_fitting_worker");
        assert_eq!(shown(999)["cause"], 999);
    }
}
