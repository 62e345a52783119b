//! Runs each fuzz target for a moment. For longer: `cargo run --release -p moso-tests -- fuzz`.

use moso_tests::fuzz::engine::Engine;
use moso_tests::fuzz::{self, Target};
use std::path::Path;
use std::time::Duration;

/// The inputs are the same each time, so that a change fails only for what it has broken.
const SEED: u64 = 1;
/// For each target.
const TIME: Duration = Duration::from_millis(1_200);

fn engine(target: &Target, seed: u64) -> Engine<'_> {
    // A fixed name in the system's temporary directory may belong to another user.
    Engine::new(target, seed, &Path::new(env!("CARGO_TARGET_TMPDIR")).join("fuzz")).unwrap()
}

fn run(name: &str) {
    let target = fuzz::find(name).unwrap();
    let mut engine = engine(target, SEED);
    engine.pool.extend(fuzz::inputs_in(&fuzz::corpus().join(name)).unwrap());
    let report = engine.run(30_000, TIME).unwrap_or_else(|finding| panic!("{finding}"));
    println!("{report:?}");
    // If all inputs were refused at once, nothing would be tested.
    assert!(report.executions >= 64 && report.reached >= 3, "{report:?}");
}

macro_rules! targets {
    ($($name:ident)*) => {
        $(#[test] fn $name() { run(stringify!($name)); })*

        #[test]
        fn each_target_has_a_test() {
            let tested = [$(stringify!($name)),*];
            assert_eq!(fuzz::ALL.map(|target| target.name).as_slice(), tested);
        }
    };
}

targets! {
    peer_stranger peer_stream peer_frame peer_call peer_hints raft_wire command entry record store_value store_key log_segments identity config trace meta_command meta_record api_submit api_worker
    api_select api_message token
}

#[test]
fn past_findings_do_no_harm() {
    let folders = std::fs::read_dir(fuzz::corpus()).unwrap().map(|folder| folder.unwrap().path());
    let inputs = folders.flat_map(|folder| {
        let name = folder.file_name().unwrap().to_str().unwrap();
        let target = fuzz::find(name).unwrap_or_else(|| panic!("no target is named {name}"));
        fuzz::inputs_in(&folder).unwrap().into_iter().map(|input| (target.run)(&input))
    });
    assert!(inputs.count() > 0);
}

#[test]
fn a_seed_run_twice_does_the_same() {
    let pool = |seed| {
        let mut engine = engine(fuzz::find("command").unwrap(), seed);
        engine.run(2_000, Duration::from_secs(60)).unwrap();
        std::mem::take(&mut engine.pool)
    };
    assert_eq!(pool(7), pool(7));
    assert_ne!(pool(7), pool(8));
}

#[test]
fn panics_and_memory_are_found() {
    let find = |run| {
        let target = Target { name: "test", run, seeds: || vec![vec![1, 2, 3, 4]], base_bytes: 8 << 20 };
        engine(&target, 1).run(u64::MAX, Duration::from_secs(60)).unwrap_err()
    };
    let panics = find(|data| assert!(data.len() < 12, "too long"));
    assert!(panics.what.contains("too long") && panics.input.len() >= 12, "{panics:?}");
    let grows = find(|data| drop(std::hint::black_box(vec![1u8; usize::from(data[0]) << 20])));
    assert!(grows.what.contains("held") && grows.input[0] > 8, "{grows:?}");
}
