//! Commands and records of the meta group.

use super::input::{Input, put_piece};
use super::reached::{self, reached, result};
use super::seeds_of;
use crate::samples::bytes_of;
use crate::samples::meta::split_records;
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply, MetaView};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// A script of commands. The state after each is the same after a restart, and the node can read its objects.
pub(super) fn command(data: &[u8]) {
    let mut input = Input(data);
    let (mut machine, mut stored) = (MetaMachine::new(), BTreeMap::new());
    static BOOTSTRAP: LazyLock<Vec<u8>> = LazyLock::new(|| bytes_of("meta/command-bootstrap"));
    machine.apply(1, &BOOTSTRAP).expect("samples can be read");
    for time_ms in 2..64 {
        if input.is_empty() {
            break;
        }
        let bytes = input.piece();
        if let Some(command) = result(MetaCommand::decode(bytes)) {
            let again = MetaCommand::decode(&command.encode());
            assert_eq!(again.ok().as_ref(), Some(&command), "a command comes back changed");
        }
        let before = machine.version();
        match machine.apply(time_ms, bytes) {
            Ok(MetaReply::Ok(object)) => reached(object.kind),
            Ok(MetaReply::Refused { code, message }) => {
                assert_eq!(machine.version(), before, "a refused command had an effect");
                reached(code);
                reached::text(message.split(['"', '`']).next().unwrap_or(""));
            }
            Err(_) => assert_eq!(machine.version(), before, "an unreadable command had an effect"),
        }
        check_restart(&mut machine, &mut stored);
    }
    assert!(result(MetaView::new(&machine)).is_some(), "an accepted object cannot be read");
}

/// Stores the changed records, which must load as the machine is in memory.
fn check_restart(machine: &mut MetaMachine, stored: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
    for (key, value) in machine.take_dirty() {
        match value {
            Some(value) => stored.insert(key, value),
            None => stored.remove(&key),
        };
    }
    let loaded = MetaMachine::load(stored.clone().into_iter()).expect("the records were just encoded");
    assert_eq!(machine.encode_records(), loaded.encode_records(), "the state changed with a restart");
}

pub(super) fn command_seeds() -> Vec<Vec<u8>> {
    let commands = seeds_of("meta/command");
    let script = |commands: &[Vec<u8>]| {
        let mut script = Vec::new();
        commands.iter().for_each(|command| put_piece(&mut script, command));
        script
    };
    let mut seeds: Vec<Vec<u8>> = commands.iter().map(|command| script(std::slice::from_ref(command))).collect();
    seeds.push(script(&commands));
    seeds
}

/// Stored records, as a node reads them when it starts.
pub(super) fn record(data: &[u8]) {
    let records = split_records(data);
    reached(records.len().min(16));
    let Some(machine) = result(MetaMachine::load(records.into_iter())) else { return };
    result(MetaView::new(&machine));
    let again = MetaMachine::load(machine.encode_records().into_iter()).expect("the records were just encoded");
    assert_eq!(again.version(), machine.version());
    assert_eq!(again.cluster(), machine.cluster());
}
