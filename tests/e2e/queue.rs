//! What happens to jobs and tasks, from their submission to the message about their end.

mod actions;
mod dispatch;
mod following;
mod frames;
mod jobs;
mod messages;
mod plans;
mod pools;
mod schedules;
mod selectors;
mod states;
mod wishes;
