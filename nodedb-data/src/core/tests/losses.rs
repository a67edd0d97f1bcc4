//! Files that are cut short, zeroed, outdated or removed give every acknowledged row or a refusal (W4).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nodedb_bridge::plan::Outcome;
use nodedb_types::{Failure, SqlState};

use super::checkpoints::{checkpoint, put};
use super::machine::{Machine, Node, encode, with_collection};
use crate::core::{Core, Progress};
use crate::io::sim::TearVariant;
use crate::io::{IoHandle, drive};
use crate::salvage::accept::Plan;
use crate::verify::{self, Depth, Directory, Usage};

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The rows of one transaction. They lie on both cores.
const ROWS: usize = 16;

fn files(machine: &Machine) -> Files {
    let read = |(path, _)| {
        let content = machine.disk.content(&path).unwrap();
        (path, content)
    };
    machine.disk.files().into_iter().map(read).collect()
}

/// Kills the server, and gives the disk exactly these files.
fn put_back(machine: &Machine, files: &Files) {
    machine.disk.kill();
    for (path, _) in machine.disk.files() {
        machine.disk.replace(path, None);
    }
    for (path, content) in files {
        machine.disk.replace(path, Some(content.as_slice()));
    }
}

fn commit(node: &mut Node, number: usize) {
    let row = |id: usize| (id as i64, Some(encode(id as i64, None, "row")));
    let rows = Vec::from_iter((number * ROWS..).take(ROWS).map(row));
    let staged = node.stage(&rows).unwrap();
    node.prepare(&staged).unwrap().unwrap();
    let outcome = Outcome::Committed(node.decide(&staged).unwrap());
    node.finish_transaction(&staged, outcome).unwrap();
}

/// Starts the server, and returns its number of rows. A table that is set aside counts as a refusal.
fn start(machine: &mut Machine) -> Result<usize, Failure> {
    let mut node = machine.boot(2);
    while !node.cores.iter().all(Core::is_recovered) {
        let now = node.now_ns();
        for core in &mut node.cores {
            if let Progress::Broken(failure) = core.step(now) {
                return Err(failure);
            }
        }
    }
    if node.is_set_aside() {
        return Err(Failure::new(SqlState::DataCorrupted, "set aside"));
    }
    Ok(node.all().unwrap().len())
}

fn directory() -> Directory {
    Directory {
        path: "/".into(),
        database: 0,
        shards: 4,
        is_replica: false,
        has_synced: true,
    }
}

fn problems(machine: &Machine) -> Vec<String> {
    let io = IoHandle::new(machine.disk.backend());
    let verified = verify::verify(&io, directory(), Usage::Stopped, Depth::Full);
    drive::run(&io, verified)
        .unwrap()
        .unwrap()
        .findings
        .problems
}

/// Returns `None` if the power fails meanwhile.
fn accept(machine: &Machine) -> Option<Result<(), Failure>> {
    let io = IoHandle::new(machine.disk.backend());
    drive::run(&io, async {
        Plan::make(&io, directory()).await?.apply(&io).await
    })
}

/// Commits six transactions, with a checkpoint after the first and the third. Returns the files after each.
fn history(machine: &mut Machine) -> (Node, Vec<Files>) {
    let (mut node, mut versions) = (with_collection(machine, 2), Vec::new());
    for number in 0..6 {
        commit(&mut node, number);
        if [0, 2].contains(&number) {
            checkpoint(&mut node).unwrap();
        }
        versions.push(files(machine));
    }
    (node, versions)
}

fn segment(core: u16) -> PathBuf {
    format!("/wal/wal-00000001-{core:05}-00000000.log").into()
}

#[test]
fn a_damaged_file_gives_all_rows_or_a_refusal() {
    let mut machine = Machine::new(61, 4);
    let (_, versions) = history(&mut machine);
    let whole = &versions[5];
    let store = PathBuf::from("/store/shard-001.data");
    for path in [segment(0), segment(1), store, "/synced".into()] {
        let content = &whole[&path];
        let used = content.iter().rposition(|byte| *byte != 0).unwrap();
        let mut damaged = vec![None, Some(versions[1][&path].clone())];
        for end in [0, used / 2, used] {
            let mut bytes = content[..end].to_vec();
            damaged.push(Some(bytes.clone()));
            bytes.extend(vec![0; content.len() - end]);
            damaged.push(Some(bytes));
        }
        for (case, bytes) in damaged.iter().enumerate() {
            let what = format!("{}, case {case}", path.display());
            put_back(&machine, whole);
            machine.disk.replace(&path, bytes.as_deref());
            let found = problems(&machine);
            let refusal = match start(&mut machine) {
                Ok(rows) => {
                    assert_eq!(rows, 6 * ROWS, "{what}");
                    // An outdated `synced` is what a power loss leaves. The last frame may be a seal.
                    assert!(
                        case >= 6 || case == 1 && path == Path::new("/synced"),
                        "{what}"
                    );
                    continue;
                }
                Err(refusal) => refusal,
            };
            assert_eq!(refusal.code(), SqlState::DataCorrupted, "{what}");
            let name = path.to_str().unwrap();
            assert!(
                found.iter().any(|own| own.contains(name)),
                "{what}: {found:?}"
            );
            if !path.starts_with("/store") {
                assert!(refusal.message().contains(name), "{what}: {refusal}");
                machine.disk.kill();
                if accept(&machine).unwrap().is_ok() {
                    assert_eq!(problems(&machine), [""; 0], "{what}");
                    let rows = start(&mut machine).unwrap();
                    assert!(
                        rows >= 3 * ROWS && rows.is_multiple_of(ROWS),
                        "{what}: {rows}"
                    );
                }
            }
        }
    }
}

/// The file `synced` is as old as the log that is put back, so only the records can show the loss.
#[test]
fn an_accepted_loss_leaves_no_part_of_a_checkpointed_transaction() {
    let mut machine = Machine::new(67, 4);
    let mut node = with_collection(&mut machine, 2);
    let row = |id: i64| (id, Some(encode(id, None, "row")));
    let mut staged = node
        .stage(&Vec::from_iter((0..ROWS as i64).map(row)))
        .unwrap();
    node.prepare(&staged).unwrap().unwrap();
    let outcome = Outcome::Committed(node.decide(&staged).unwrap());
    // Only the first core has applied it at the checkpoint.
    let others = staged.cores.split_off(1);
    node.finish_transaction(&staged, outcome).unwrap();
    checkpoint(&mut node).unwrap();
    staged.cores = others;
    node.finish_transaction(&staged, outcome).unwrap();
    commit(&mut node, 1);
    let whole = files(&machine);
    for core in 0..2 {
        put_back(&machine, &whole);
        machine.disk.replace(segment(core), Some(&[0; 4096][..]));
        if accept(&machine).unwrap().is_ok() {
            let rows = start(&mut machine).unwrap();
            assert!(rows.is_multiple_of(ROWS), "core {core}: {rows}");
        }
    }
}

#[test]
fn half_of_a_transaction_is_refused_without_a_durable_end() {
    let mut machine = Machine::new(62, 4);
    let (_, versions) = history(&mut machine);
    for (core, said) in [(0, "no shard has its decision"), (1, "lacks the records")] {
        let mut mixed = versions[5].clone();
        for path in [segment(core), "/synced".into()] {
            mixed.insert(path.clone(), versions[3][&path].clone());
        }
        put_back(&machine, &mixed);
        let refusal = start(&mut machine).unwrap_err();
        assert!(refusal.message().contains(said), "{refusal}");
        machine.disk.kill();
        accept(&machine).unwrap().unwrap();
        assert_eq!(start(&mut machine).unwrap(), 4 * ROWS);
    }
}

#[test]
fn the_durable_end_survives_a_power_loss_after_two_seconds() {
    let mut machine = Machine::new(63, 4);
    let (mut node, versions) = history(&mut machine);
    let until_ns = node.now_ns() + 2_100_000_000;
    while node.now_ns() < until_ns {
        node.step();
        // Reading the clock advances it.
        for _ in 0..20 {
            node.now_ns();
        }
    }
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    // Both chains go back to one moment.
    for path in [segment(0), segment(1)] {
        let older = versions[4][&path].as_slice();
        machine.disk.replace(&path, Some(older));
    }
    let refusal = start(&mut machine).unwrap_err();
    assert!(refusal.message().contains("lacks the records"), "{refusal}");
}

/// A full copy-on-write file system can leave it so.
#[test]
fn a_durable_end_in_a_released_segment_does_not_stop_a_start() {
    let mut machine = Machine::new(65, 4);
    let (mut node, mut rows) = (with_collection(&mut machine, 1), 0);
    let outdated = machine.disk.content("/synced").unwrap();
    while machine.disk.content(segment(0)).is_some() {
        for _ in 0..16 {
            put(&mut node, rows as i64, &"x".repeat(20_000)).unwrap();
            rows += 1;
        }
        checkpoint(&mut node).unwrap();
        assert!(rows < 1000, "the segment stays");
    }
    machine.disk.kill();
    machine.disk.replace("/synced", Some(outdated.as_slice()));
    assert_eq!(problems(&machine), [""; 0]);
    assert_eq!(start(&mut machine).unwrap(), rows);
}

#[test]
fn a_loss_can_be_accepted_again_after_a_crash_at_any_point() {
    for point in 1.. {
        let mut machine = Machine::new(64, 4);
        let (_, versions) = history(&mut machine);
        machine.restart(TearVariant::TearLast);
        let older = versions[3][&segment(1)].as_slice();
        machine.disk.replace(segment(1), Some(older));
        machine.disk.crash_at(machine.disk.operations() + point);
        let is_done = accept(&machine).is_some();
        machine.restart(TearVariant::ALL[point as usize % 3]);
        accept(&machine).unwrap().unwrap();
        assert_eq!(start(&mut machine).unwrap(), 4 * ROWS, "point {point}");
        if is_done {
            break;
        }
    }
}
