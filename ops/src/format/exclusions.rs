//! Queues and machines that get no work, and those that must not be excluded.

use super::text;
use moso_proto::exclusion::{self, Exclusion, State};
use serde::Serialize;

/// A decision that holds now.
#[derive(Clone, Debug, Serialize)]
pub struct Decision {
    pub queue: String,
    /// Empty: the whole queue.
    pub machine: String,
    #[serde(flatten)]
    pub exclusion: Exclusion,
}

pub fn current(objects: Vec<(String, Exclusion)>) -> Vec<Decision> {
    let decision = |(name, exclusion): (String, Exclusion)| {
        let (queue, machine) = exclusion::split(&name);
        Decision { queue: queue.to_owned(), machine: machine.to_owned(), exclusion }
    };
    objects.into_iter().filter(|(_, exclusion)| exclusion.holds(text::now_ms())).map(decision).collect()
}

/// What keeps work away from a queue, in a few words. Empty: nothing.
pub fn summary(all: &[Decision], queue: &str) -> String {
    let excluded: Vec<_> = all.iter().filter(|one| one.queue == queue && one.excludes()).collect();
    match (excluded.iter().find(|one| one.machine.is_empty()), &excluded[..]) {
        (Some(whole), _) if whole.exclusion.state == State::Failing => "excluded after job failures".to_owned(),
        (Some(_), _) => "excluded by an operator".to_owned(),
        (None, []) => String::new(),
        (None, [one]) => format!("the machine {} is excluded", one.machine),
        (None, several) => format!("{} machines are excluded", several.len()),
    }
}

impl Decision {
    pub fn excludes(&self) -> bool {
        self.exclusion.state != State::Included
    }

    pub fn state(&self) -> String {
        format!("{:?}", self.exclusion.state).to_lowercase()
    }

    pub fn place(&self) -> String {
        match &*self.machine {
            "" => self.queue.clone(),
            machine => format!("The machine {machine} at {}", self.queue),
        }
    }

    /// A sentence for people.
    pub fn told(&self) -> String {
        let Exclusion { state, reason, since_ms, until_ms, .. } = &self.exclusion;
        let (place, since) = (self.place(), text::time(*since_ms));
        let until = if *until_ms == 0 { String::new() } else { format!(" until {}", text::time(*until_ms)) };
        let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        match state {
            State::Failing => format!("{place} has received only single probe jobs since {since}{reason}."),
            State::Included => format!("{place} was exempted from automatic exclusion by an operator{until}{reason}."),
            _ => format!("{place} is excluded by an operator{until}{reason}."),
        }
    }
}
