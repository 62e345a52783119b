//! What a replica would have stored if it wrote after every command. Real replicas write now and then, so the next
//! change of a record usually hides that an earlier one was not written.

use super::state::{Key, Records, rows};
use super::violation::{Check, Violation};
use moso_queue::machine::check;
use moso_queue::{Effects, Machine, Unwritten};

pub struct Stored {
    unwritten: Unwritten,
    pub records: Records,
}

impl Stored {
    pub fn new(machine: &Machine) -> Stored {
        Stored { unwritten: Unwritten::new(machine), records: Records::default() }
    }

    /// I8: writes the effects of a command, after which the records must load as the machine is in memory.
    pub fn check(&mut self, machine: &Machine, effects: &mut Effects) -> Check {
        self.unwritten.take(effects);
        let (rows, keyed) = rows(&self.unwritten.detach(machine));
        self.records.write_keyed(keyed);
        // Loading does not read the archive, but would have to step over it.
        self.records.write(rows.into_iter().filter(|(key, _)| !matches!(key, Key::EndedJob(_) | Key::Kept(_))));
        let loaded = self.records.load(machine.shard().0);
        let loaded = loaded.map_err(|error| Violation { invariant: "state loads", detail: error.to_string() })?;
        check::compare(machine, &loaded)
            .map_err(|detail| Violation { invariant: "I8 memory is what is stored", detail })
    }
}
