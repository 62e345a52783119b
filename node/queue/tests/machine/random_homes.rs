//! Generates the commands of homes. They use few points, shards and rounds, so that they often meet each other and the keys
//! of plain tasks.

use crate::language::submission;
use crate::strategies::{SEQS, plain_submit, unique_key};
use moso_proto::homes::{Range, position};
use moso_queue::records::command::Command;
use moso_queue::records::home::{Claim, Former, HomeCommand, HomeSubmit, Rounds, Route};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

/// The first is the machine's own.
const SHARDS: std::ops::Range<u16> = 1..4;
const ROUNDS: std::ops::Range<u64> = 0..6;
const EPOCHS: std::ops::Range<u64> = 1..8;

fn point() -> impl Strategy<Value = u64> {
    prop_oneof![4 => unique_key().prop_map(|key| key.point()), 1 => Just(0), 1 => Just(u64::MAX)]
}

fn range() -> impl Strategy<Value = Range> {
    let between = |(a, b): (u64, u64)| Range { first: position(a.min(b)), last: position(a.max(b)) };
    prop_oneof![Just(Range::ALL), (point(), point()).prop_map(between)]
}

fn asked() -> impl Strategy<Value = Rounds> {
    btree_map(SHARDS, ROUNDS, 0..3)
}

pub fn submit() -> impl Strategy<Value = Command> {
    (plain_submit(), point(), any::<bool>(), asked()).prop_map(|(submit, point, unless_waiting, asked)| {
        let point = submit.unique_key().map_or(point, |key| key.point());
        Command::SubmitAtHome(Box::new(HomeSubmit { route: Route { point, unless_waiting, asked }, submit }))
    })
}

pub fn command() -> impl Strategy<Value = Command> {
    let claim = (point(), SHARDS, ROUNDS, prop_oneof![Just(0), any::<u64>()])
        .prop_map(|(point, shard, round, until_ms)| Claim { point, shard, round, until_ms });
    let former = (0..30_000u64, ROUNDS).prop_map(|(until_ms, round)| Former { until_ms, round });
    let command = prop_oneof![
        1 => (EPOCHS, range()).prop_map(|(epoch, range)| HomeCommand::Leave { epoch, range }),
        2 => (EPOCHS, vec(claim, 0..4)).prop_map(|(epoch, claims)| HomeCommand::Import { epoch, claims }),
        4 => (EPOCHS, range(), btree_map(SHARDS, former, 0..2))
            .prop_map(|(epoch, range, former)| HomeCommand::Enter { epoch, range, former }),
        1 => (EPOCHS, range()).prop_map(|(epoch, range)| HomeCommand::Forget { epoch, range }),
        2 => (SHARDS, ROUNDS, vec(unique_key(), 0..3), asked())
            .prop_map(|(shard, round, keys, asked)| HomeCommand::Claim { shard, round, keys, asked }),
        1 => (SHARDS, ROUNDS, vec(point(), 0..3))
            .prop_map(|(shard, round, points)| HomeCommand::Release { shard, round, points }),
        1 => ROUNDS.prop_map(|round| HomeCommand::Fence { round }),
        2 => (ROUNDS, 0..40u64, 0..2u64, option::of(unique_key()), any::<bool>()).prop_map(
            |(round, id, content, key, unless_waiting)| {
                HomeCommand::Ask { round, submission: submission(id * 500, id), content, key, unless_waiting }
            }
        ),
        1 => SEQS.prop_map(|task| HomeCommand::DropKey { task }),
    ];
    command.prop_map(|command| Command::Home(Box::new(command)))
}
