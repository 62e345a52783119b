//! Operators describe sites.
