//! Damage to single bodies and segments.

use super::*;

/// Flips a bit of these bytes, in whichever file of the directory has them.
fn flip(dir: &std::path::Path, bytes: &[u8]) {
    for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        let mut content = fs::read(&path).unwrap();
        if let Some(at) = content.windows(bytes.len()).rposition(|window| window == bytes) {
            content[at] ^= 1;
            return fs::write(&path, content).unwrap();
        }
    }
    panic!("no file has these bytes");
}

#[test]
fn damaged_bodies_are_replaced_or_dropped_one_by_one() {
    let mut node = Node::with_backlog();
    [60, 61, 110].iter().for_each(|seq| flip(&node.data.path().join("log"), &node.bodies[seq]));
    let error = node.store.bodies(&[58, 59, 60]).unwrap_err();
    assert!(error.to_string().contains("job body 60 is damaged"), "{error}");
    let copy = node.store.linked_copy(&node.data.path().join("copy"), &node.shared).unwrap();
    assert!(node.store.noted(copy.verify().unwrap_err()).is_damaged_body() && !node.store.is_damaged());
    assert!(node.store.defects().into_keys().eq([60, 61, 110]));

    assert_eq!(
        [60, 61].map(|seq| node.store.matches_pointer(60, &node.bodies[&seq]).unwrap()),
        [Some(true), Some(false)]
    );
    node.bodies.remove(&61);
    for seq in [60, 61, 110] {
        node.store.replace_body(seq, node.bodies.get(&seq).map(|body| &body[..])).unwrap();
    }
    assert!(node.store.defects().is_empty() && node.store.is_body_lost(61) && !node.store.is_body_lost(60));
    check(&node.store, &node.bodies);
}

#[test]
fn a_salvaged_state_lacks_only_the_damaged_bodies() {
    let mut node = Node::with_backlog();
    node.submit(3, 20_000);
    while node.store.move_bodies_from(node.log.newest()).unwrap() > 0 {}
    node.store.flush().unwrap();
    flip(node.store.dir(), &node.bodies[&251][..100]);
    [60, 61].iter().for_each(|seq| flip(&node.data.path().join("log"), &node.bodies[seq]));
    let (damaged, to) =
        (StateStore::open_read_only(node.store.dir(), 1, &node.shared).unwrap(), node.data.path().join("new"));
    let lost = damaged
        .salvage(&to, &node.shared, node.bodies.keys().copied(), |seq| (seq == 61).then(|| node.bodies[&61].clone()));
    assert_eq!(lost.unwrap(), [60, 251]);
    node.bodies.retain(|seq, _| ![60, 251].contains(seq));
    check(&StateStore::open(&to, 1, &node.shared).unwrap(), &node.bodies);
}

#[test]
fn a_damaged_segment_is_reported_until_the_log_can_start_without_it() {
    let node = Node::open(tempfile::tempdir().unwrap());
    let entries =
        [1, 2, 3].map(|index| Entry { index, term: 1, data: vec![index as u8; 5_000].into(), ..Entry::default() });
    entries
        .chunks(1)
        .for_each(|entries| node.log.append(&[ShardAppend { shard: 3, entries, ..ShardAppend::default() }]).unwrap());
    node.log.scrub(|_| Ok(())).unwrap();
    assert_eq!(node.log.damage(), None);

    flip(&node.data.path().join("log"), &entries[0].data);
    node.log.scrub(|_| Ok(())).unwrap();
    (0..3).for_each(|_| node.log.tidy(false).unwrap());
    assert!(node.log.damage().is_some() && node.log.old_entries(3).unreadable == 1);
    node.log.truncate_prefix(3, 1, 1).unwrap();
    node.log.tidy(false).unwrap();
    assert_eq!(node.log.damage(), None);
    assert_eq!(node.crash().log.entries(3, 2, 4, u64::MAX).unwrap(), entries[1..]);
}

#[test]
fn the_header_of_a_retained_segment_is_not_needed_to_start_and_the_scrub_restores_it() {
    for (segment, is_scrubbed) in [(1, false), (1, true), (4, true)] {
        let node = Node::with_backlog();
        node.store.flush().unwrap();
        let file = fs::File::options().write(true).open(&node.log.segments().pin(segment).unwrap().path).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[7; 8_192], 0).unwrap();
        if is_scrubbed {
            node.log.scrub(|_| Ok(())).unwrap();
            node.log.tidy(false).unwrap();
        }
        assert_eq!(node.crash().store.verify().is_ok(), is_scrubbed);
    }
}

#[test]
fn after_a_scrub_a_start_replays_no_segment_that_it_has_skipped() {
    let node = Node::open(tempfile::tempdir().unwrap());
    let entries = [(1, 40_000), (2, 40_000), (3, 10)].map(|(index, bytes)| Entry {
        index,
        term: 1,
        data: vec![index as u8; bytes].into(),
        ..Entry::default()
    });
    for entry in &entries {
        node.log.truncate_prefix(3, entry.index.saturating_sub(2), 1).unwrap();
        node.log
            .append(&[ShardAppend { shard: 3, entries: std::slice::from_ref(entry), ..ShardAppend::default() }])
            .unwrap();
    }
    flip(&node.data.path().join("log"), &entries[0].data);
    assert!(SegmentLog::open_read_only(&node.data.path().join("log")).is_err());
    node.log.scrub(|_| Ok(())).and_then(|()| node.log.tidy(false)).unwrap();
    assert_eq!(node.crash().log.load(3).last_index, 3);
}
