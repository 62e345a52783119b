//! The result of checking an invariant.

use std::fmt;

#[derive(Clone, Debug)]
pub struct Violation {
    pub invariant: &'static str,
    pub detail: String,
}

pub type Check = Result<(), Violation>;

impl Violation {
    /// Adds where the violation happened.
    pub fn at(self, place: fmt::Arguments<'_>) -> Violation {
        Violation { detail: format!("{place}: {}", self.detail), ..self }
    }
}

/// Fails with the invariant's name unless the condition holds.
#[macro_export]
macro_rules! ensure_that {
    ($invariant:expr, $holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err($crate::violation::Violation { invariant: $invariant, detail: format!($($text)+) });
        }
    };
}
