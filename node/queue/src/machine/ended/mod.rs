//! The commands that change ended jobs. A leader prepares them from the archive, and each advances the round.

mod retention;
mod retry;
