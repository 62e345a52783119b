//! The space that bodies take, and its return.

use super::*;

#[test]
fn the_cleaner_moves_only_what_fits_and_frees_a_segment() {
    let mut node = Node::with_backlog();
    node.delete(|seq| seq % 2 == 0);
    let moved = |room| {
        Cleaner::new(SEGMENT_BYTES as u64).pass(
            &node.log,
            vec![node.store.clone()],
            Pressure { room, ..URGENT },
            Instant::now(),
        );
        80_000 - node.store.logged_bytes()
    };
    let scrub = node.store.linked_copy(&node.data.path().join("copy"), &node.shared).unwrap();
    assert_eq!(moved(u64::MAX), 0);
    drop(scrub);
    assert_eq!([19_000, 30_000].map(moved), [0, 20_000]);
}

#[test]
fn an_idle_log_returns_its_files() {
    let mut node = Node::with_backlog();
    (0..20).for_each(|_| node.submit(40, 1_000));
    node.delete(|_| true);
    node.store.flush().unwrap();
    let settle = || {
        for _ in 0..20 {
            node.log.reclaim();
            node.log.tidy(true).unwrap();
        }
        node.log.newest()
    };
    assert_eq!(settle(), settle());
    assert!(fs::read_dir(node.data.path().join("log")).unwrap().count() <= 7);
}

#[test]
fn inline_bodies_return_their_space_even_after_a_restart() {
    let mut node = Node::open(tempfile::tempdir().unwrap());
    node.submit(50, 64_000);
    while node.store.move_bodies_from(node.log.newest()).unwrap() > 0 {}
    node.store.flush().unwrap();
    node.delete(|seq| seq > 50);
    node.store.flush().unwrap();
    let node = node.crash();
    for (claim, bodies) in [(None, 50), (Some(()), 1)] {
        node.store.collect_garbage(false, |_| claim).unwrap();
        assert_eq!(node.store.table_bytes().0 / 64_000, bodies);
    }
    check(&node.store, &node.bodies);
}

#[test]
fn a_backup_with_compressed_body_files_is_checked_and_imported() {
    let (node, backup) = (Node::with_backlog(), tempfile::tempdir().unwrap());
    let (mut made, mut bodies) =
        node.store.checkpoint_with_body_files(&node.data.path().join("copy"), &node.shared).unwrap();
    bodies.compress(&mut made.files).unwrap();
    for (name, bytes) in &made.files {
        let content = bodies.generate(name).unwrap().unwrap_or_else(|| fs::read(made.dir.join(name)).unwrap());
        assert_eq!(content.len() as u64, *bytes, "{name}");
        fs::write(backup.path().join(name), content).unwrap();
    }
    let stored = StateStore::open_read_only(backup.path(), 1, &node.shared).unwrap();
    BodyFiles::check(&stored, &made.files).unwrap();
    assert!(BodyFiles::check(&stored, &[]).unwrap_err().is_damage());
    BodyFiles::import(backup.path(), &made.files, 1, &node.shared).unwrap();
    check(&StateStore::open(backup.path(), 1, &node.shared).unwrap(), &node.bodies);
}
