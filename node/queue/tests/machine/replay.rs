//! Runs the scripts in `scripts/replay`, which pin what the entries of old logs do.
//!
//! `level 8` starts two empty shards, at levels 7 and 8. Each further line goes to both, and prints only what differs: `-`
//! marks the output at the lower level, and `+` that at the higher one. That difference must never change.

use crate::language::Command;
use crate::scripts::{Shard, paths};
use goldenscript::{Context, Runner};
use std::error::Error;

struct Pair([Shard; 2]);

/// The lines of `text` that `other` lacks.
fn only_in(text: &str, other: &str, mark: char) -> String {
    let own = text.lines().filter(|line| !other.lines().any(|theirs| theirs == *line));
    own.map(|line| format!("{mark} {line}\n")).collect()
}

impl Runner for Pair {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        if let Command::Level { level } = command {
            self.0 = [level - 1, *level].map(Shard::at);
            return Ok(String::new());
        }
        // A fault of an old level must replay too. The record in its message has fields that may change.
        let fault = |error: Box<dyn Error>| format!("fault: {}", error.to_string().split(": Job {").next().unwrap());
        let (old, new) = (self.0[0].run(command, context).unwrap_or_else(fault), self.0[1].run(command, context)?);
        Ok(only_in(&old, &new, '-') + &only_in(&new, &old, '+'))
    }
}

#[test]
fn old_entries_keep_their_effect() {
    for path in paths("scripts/replay") {
        println!("{}", path.display());
        goldenscript::run(&mut Pair([0, 0].map(Shard::at)), &path).unwrap();
    }
}
