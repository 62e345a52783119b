//! Wall clocks that are wrong by hours or years, on one node or on all.

use super::submitter::pick;
use super::time::EPOCH_MS;
use super::violation::Check;
use super::{Env, World};
use moso_proto::level;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
/// The last one is a machine that boots in 1970.
const OFFSETS_MS: [i64; 9] =
    [2 * HOUR, DAY, 10 * DAY, 1_000 * DAY, -2 * HOUR, -DAY, -10 * DAY, -1_000 * DAY, 1 - EPOCH_MS as i64];

/// Schedules the next change of clocks.
pub fn plan(env: &mut Env) {
    let delay_ms = env.within((1_000, 12_000));
    env.after(delay_ms, move |world| {
        if world.env.calm {
            set_all(world, 0, false);
            return Ok(());
        }
        plan(&mut world.env);
        change(world)
    });
}

fn change(world: &mut World) -> Check {
    // A new shard needs a moment to record its level.
    if world.watch.oracles.values().any(|oracle| oracle.machine().level() < level::LEVEL) {
        return Ok(());
    }
    let env = &mut world.env;
    let (offset_ms, node) = (*pick(env, &OFFSETS_MS), env.within((0, env.plan.nodes as u64 - 1)) as usize);
    let (kind, boots, clients) = (env.within((0, 2)), env.once_in(3), env.once_in(2));
    let which = match kind {
        0 if world.nodes.iter().any(|node| node.wall_offset_ms != 0) => {
            set_all(world, 0, false);
            Vec::new()
        }
        1 => {
            world.env.cover.count("clocks: one is wrong");
            world.env.note(format!("wall clock of {node} is off by {offset_ms} ms"));
            world.nodes[node].wall_offset_ms = offset_ms;
            vec![node]
        }
        _ => {
            world.env.cover.count("clocks: all are wrong");
            set_all(world, offset_ms, clients);
            (0..world.nodes.len()).collect()
        }
    };
    if boots { world.crash(&which) } else { Ok(()) }
}

fn set_all(world: &mut World, offset_ms: i64, clients: bool) {
    world.env.note(format!("all wall clocks are off by {offset_ms} ms; those of clients too: {clients}"));
    world.nodes.iter_mut().for_each(|node| node.wall_offset_ms = offset_ms);
    world.env.id_offset_ms = if clients { offset_ms } else { 0 };
}

/// Whether a task waits to be closed because a leap has skipped its expiry date, which has really passed.
pub fn are_in_doubt(world: &World) -> bool {
    let machines = world.watch.oracles.values().map(|oracle| oracle.machine());
    machines.filter(|machine| machine.has_leapt_lately()).any(|machine| {
        machine.tasks_from(0).any(|task| task.expired(world.env.client_wall_ms()) && machine.may_have_expired(&task))
    })
}
