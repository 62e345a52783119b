use super::*;
use std::collections::{BTreeMap, BTreeSet};

const SOURCE: Source = (1, 7);

/// The peers of node 1.
fn peers(nodes: u32) -> Vec<u32> {
    (2..=nodes).collect()
}

/// The recipients of all frames in 200 ms, in a cluster of 27 nodes.
fn drain(announcer: &mut Announcer, waiting: fn(u32, u32) -> Option<u64>, from_ms: u64) -> Vec<u32> {
    (0..100).flat_map(|step| announcer.step(&peers(27), waiting, from_ms + 2 * step).into_keys()).collect()
}

fn sorted(mut nodes: Vec<u32>) -> Vec<u32> {
    nodes.sort_unstable();
    nodes
}

#[test]
fn small_clusters_receive_every_hint() {
    for nodes in [1, 3, 4] {
        assert!(!is_targeted(peers(nodes).len()));
        assert_eq!(Rotation::new(1).turn(&peers(nodes), true, 100), peers(nodes));
    }
}

#[test]
fn reports_per_second_hardly_grow_from_3_to_27_nodes() {
    for (nodes, frames) in [(3, 20), (12, 30), (27, 30), (55, 30)] {
        let mut rotation = Rotation::new(1);
        let sent = (1..=10).flat_map(|turn| rotation.turn(&peers(nodes), true, turn * 100)).count();
        assert_eq!(sent, frames, "{nodes} nodes");
    }
}

#[test]
fn a_report_reaches_each_peer_once_within_a_cycle() {
    for (nodes, interval_ms) in [(5, 100), (27, 100), (27, 300), (200, 100)] {
        let (mut rotation, peers) = (Rotation::new(3), peers(nodes));
        let turns = 1..=cycle_ms(peers.len()) / interval_ms;
        let sent = turns.flat_map(|turn| rotation.turn(&peers, turn == 1, turn * interval_ms)).collect();
        assert_eq!(sorted(sent), peers);
        assert!(rotation.turn(&peers, false, 2 * CYCLE_MS_MAX).is_empty());
    }
}

#[test]
fn an_unchanged_report_is_repeated_rarely_and_a_change_takes_one_cycle() {
    let (mut rotation, mut repeats, peers) = (Rotation::new(1), Repeats::default(), peers(27));
    repeats.sent(&peers, 1, 0);
    let mut now_ms = 0;
    for (digest, duration_ms) in [(1, CYCLE_MS_MAX), (2, cycle_ms(peers.len())), (2, CYCLE_MS_MAX)] {
        let mut sent = Vec::new();
        for _ in 0..duration_ms / REPORT_INTERVAL_MS {
            now_ms += REPORT_INTERVAL_MS;
            let turn = rotation.turn(&peers, true, now_ms);
            let to = repeats.recipients(&peers, &turn, digest, CYCLE_MS_MAX, now_ms);
            repeats.sent(&to, digest, now_ms);
            sent.extend(to);
        }
        assert_eq!(sorted(sent), peers, "until {now_ms} ms");
    }
}

#[test]
fn a_job_that_is_taken_costs_two_frames_and_peers_take_turns() {
    for nodes in [5, 27] {
        let (mut announcer, mut sent) = (Announcer::default(), Vec::new());
        for job in 1..u64::from(nodes) {
            for (ready, now_ms) in [(1, job * 10), (0, job * 10 + 2)] {
                announcer.changed(SOURCE, ready, now_ms);
                sent.extend(announcer.step(&peers(nodes), |_, _| Some(8), now_ms).into_keys());
            }
            assert_eq!(announcer.due_ms(), None);
        }
        assert_eq!(sent, peers(nodes).into_iter().flat_map(|peer| [peer, peer]).collect::<Vec<_>>());
    }
}

#[test]
fn untaken_work_reaches_all_peers_beginning_with_those_that_have_workers() {
    let mut announcer = Announcer::default();
    announcer.changed(SOURCE, 1, 0);
    let sent = drain(&mut announcer, |peer, _| (peer >= 25).then_some(u64::from(peer == 26)), 0);
    assert_eq!(sent[..3], [26, 25, 27]);
    assert_eq!(sorted(sent), peers(27));
    announcer.changed(SOURCE, 0, 200);
    assert_eq!(sorted(drain(&mut announcer, |_, _| None, 200)), peers(27));
    assert_eq!(announcer.due_ms(), None);
}

#[test]
fn a_stream_of_changes_reaches_all_peers_with_a_bounded_number_of_frames() {
    let (mut announcer, mut reached) = (Announcer::default(), BTreeSet::new());
    for step in 0..150 {
        announcer.changed(SOURCE, 1, 2 * step);
        (2..10).for_each(|shard| announcer.changed((shard, 7), step % 2, 2 * step));
        let frames = announcer.step(&peers(27), |peer, _| (peer == 9).then_some(1), 2 * step);
        assert!(frames.len() <= FANOUT);
        reached.extend(frames.into_iter().filter(|(_, sources)| sources.contains(&SOURCE)).map(|(peer, _)| peer));
    }
    assert_eq!(reached.len(), 26);
}

#[test]
fn what_only_a_report_reveals_is_sent_to_the_peers_that_missed_it() {
    let mut announcer = Announcer::default();
    let work = BTreeMap::from([(SOURCE, 5)]);
    announcer.reported(&work, &[25, 26, 27], 0);
    assert_eq!(sorted(drain(&mut announcer, |_, _| None, 0)), peers(24));
    announcer.reported(&work, &[2, 3, 4], 200);
    assert_eq!(announcer.due_ms(), None, "a backlog is announced only once");
    announcer.reported(&BTreeMap::new(), &[27], 300);
    assert_eq!(sorted(drain(&mut announcer, |_, _| None, 300)), peers(26));
}
