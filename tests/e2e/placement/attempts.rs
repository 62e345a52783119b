//! Every attempt is kept.
