//! Jobs prefer the queues that are near their input.
