//! Keeps the managers of a group from running their own code in the name of its members.

use super::submission::Rejection;
use crate::leader::rights::Principal;

/// Checks that the caller may give a task these bodies and uploaded files. Empty ones change nothing.
///
/// # Errors
/// If the request has any, and the caller is neither the task's owner nor an operator.
pub fn check<'a>(
    who: &Principal,
    (task, owner): (u64, &str),
    bodies: impl IntoIterator<Item = &'a [u8]>,
    files: &[String],
) -> Result<(), Rejection> {
    if who.may_supply_code(owner) || files.is_empty() && bodies.into_iter().all(<[u8]>::is_empty) {
        return Ok(());
    }
    Err(Rejection::forbidden(format!(
        "user {} may not change the command, image, environment or files of task {task}: ask its owner {owner} or an operator",
        who.user
    )))
}
