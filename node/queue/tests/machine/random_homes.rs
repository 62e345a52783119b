//! Generates the commands of homes. They use few points, shards and rounds, so that they often meet each other and the keys
//! of plain tasks.

use crate::language::submission;
use crate::store::empty_machine;
use crate::strategies::{SEQS, plain_submit, unique_key};
use moso_proto::homes::{Range, position};
use moso_proto::level::LEVEL;
use moso_queue::Effects;
use moso_queue::records::command::{Addressed, Command, EntryBuilder, Reply, Submit};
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

fn routed() -> impl Strategy<Value = HomeSubmit> {
    (plain_submit(), point(), any::<bool>(), asked()).prop_map(|(submit, point, unless_waiting, asked)| {
        let point = submit.unique_key().map_or(point, |key| key.point());
        HomeSubmit { route: Route { point, unless_waiting, asked }, submit }
    })
}

pub fn submit() -> impl Strategy<Value = Command> {
    routed().prop_map(|routed| Command::SubmitAtHome(Box::new(routed)))
}

/// The submissions of one command. Some are like an earlier one, or differ from it in one field of the specification.
pub fn submissions() -> impl Strategy<Value = Vec<Addressed>> {
    vec((routed(), any::<bool>(), 0..16u8), 0..5).prop_map(|drawn| {
        let mut all = Vec::<Addressed>::new();
        for (HomeSubmit { route, mut submit }, is_routed, variant) in drawn {
            if let Some(first) = all.first().filter(|_| variant < 12) {
                let Submit { submission, content, not_before_ms, origin, .. } = submit;
                submit = Submit { submission, content, not_before_ms, origin, ..first.submit.clone() };
            }
            match variant {
                0 => submit.name = "other".into(),
                1 => submit.class.cores += 1,
                2 => submit.priority ^= 1,
                3 => submit.retry.backoff_ceiling_ms ^= 1,
                4 => submit.run_dependents ^= true,
                5 => submit.allows_overlap ^= true,
                6 => submit.max_running ^= 1,
                7 => submit.max_failed ^= 1,
                8 => submit.body_type = "other".into(),
                _ => {}
            }
            all.push(Addressed { route: is_routed.then_some(route), submit });
        }
        all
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

proptest! {
    #![proptest_config(crate::cases(300))]

    #[test]
    fn submissions_that_share_a_command_act_like_separate_ones(before in vec(command(), 0..6), all in submissions()) {
        let apply = |commands: Vec<Command>| {
            let (mut machine, mut entry, mut replies) = (empty_machine(LEVEL), EntryBuilder::default(), Vec::new());
            before.iter().chain(&commands).for_each(|command| entry.push_command(command));
            machine.apply(entry.finish(10_000), &mut Effects::default(), &mut replies).unwrap();
            (machine.digest(), replies.split_off(before.len()))
        };
        let alone = |Addressed { route, submit }| match route {
            Some(route) => Command::SubmitAtHome(Box::new(HomeSubmit { route, submit })),
            None => Command::Submit(Box::new(submit)),
        };
        let (digest, replies) = apply(all.iter().cloned().map(alone).collect());
        prop_assert_eq!(apply(vec![Command::SubmitAll(all)]), (digest, vec![Reply::Each(replies)]));
    }
}
