//! Unlocking, rotating and repairing the files with the data key.

use std::collections::BTreeMap;
use std::path::PathBuf;

use nodedb_testing::TempDir;

use super::*;
use crate::data_dir::DataDir;

fn keys(all: &[u8]) -> Secret {
    let key = |byte: &u8| Key::from_bytes(&[*byte; 32]).unwrap();
    Secret::Keys(all.iter().map(key).collect())
}

fn passphrase(text: &str) -> Secret {
    Secret::passphrase(text.into()).unwrap()
}

/// Opens a directory as a start does, and returns its data key.
fn start(dir: &TempDir, secret: Option<&Secret>) -> Result<Option<Key>, SqlState> {
    let opened = DataDir::open(&dir.0, secret, None, 1, [1, 2]);
    let opened = opened.map_err(|failure| failure.code())?;
    Ok(opened.data_key().cloned())
}

fn contents(dir: &TempDir) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(&dir.0).unwrap().map(|own| own.unwrap().path());
    paths
        .map(|own| (own.clone(), fs::read(own).unwrap()))
        .collect()
}

#[test]
fn a_missing_or_wrong_key_changes_no_byte() {
    let dir = TempDir::new("key-wrong");
    let data = start(&dir, Some(&keys(&[1]))).unwrap();
    fs::write(dir.0.join("lock"), "process 1\n").unwrap();
    let before = contents(&dir);
    assert_eq!(start(&dir, None), Err(SqlState::InvalidAuthorization));
    for wrong in [keys(&[2]), keys(&[2, 3]), passphrase("x")] {
        assert_eq!(start(&dir, Some(&wrong)), Err(SqlState::InvalidPassword));
        assert!(rotate(&dir.0, Some(&wrong), keys(&[4])).is_err());
    }
    assert_eq!(contents(&dir), before);
    assert_eq!(start(&dir, Some(&keys(&[1]))), Ok(data));
}

#[test]
fn a_plain_directory_refuses_a_key() {
    let dir = TempDir::new("key-plain");
    // What an interrupted first start with a key leaves.
    DirectoryKey::create(&keys(&[1])).store(&dir.0).unwrap();
    assert_eq!(start(&dir, None), Ok(None));
    assert!(stored_files(&dir.0).unwrap().is_empty());
    let refused = start(&dir, Some(&keys(&[1])));
    assert_eq!(refused, Err(SqlState::ObjectNotInPrerequisiteState));
}

#[test]
fn keys_and_passphrases_replace_each_other() {
    let dir = TempDir::new("key-rotate");
    let data = start(&dir, Some(&keys(&[1])));
    assert_eq!(start(&dir, Some(&keys(&[2, 1]))), data);
    assert!(start(&dir, Some(&keys(&[1]))).is_err());
    rotate(&dir.0, Some(&keys(&[2])), passphrase("open sesame")).unwrap();
    for wrong in [keys(&[2]), passphrase("open barley")] {
        assert_eq!(start(&dir, Some(&wrong)), Err(SqlState::InvalidPassword));
    }
    rotate(&dir.0, Some(&passphrase("open sesame")), keys(&[3])).unwrap();
    assert_eq!(start(&dir, Some(&keys(&[3]))), data);
}

#[test]
fn either_key_opens_a_half_rotated_directory() {
    for (kept, other) in [(1, 2), (2, 1)] {
        let dir = TempDir::new(&format!("key-half-{kept}"));
        let data = start(&dir, Some(&keys(&[1])));
        let (copy, old) = (
            dir.0.join(NAMES[1]),
            fs::read(dir.0.join(NAMES[0])).unwrap(),
        );
        rotate(&dir.0, Some(&keys(&[1])), keys(&[2])).unwrap();
        fs::write(copy, old).unwrap();
        assert_eq!(start(&dir, Some(&keys(&[kept]))), data);
        let refused = start(&dir, Some(&keys(&[other])));
        assert_eq!(refused, Err(SqlState::InvalidPassword));
    }
}

#[test]
fn one_whole_file_repairs_the_other() {
    let (dir, secret) = (TempDir::new("key-repair"), keys(&[1]));
    let data = start(&dir, Some(&secret));
    let paths = NAMES.map(|name| dir.0.join(name));
    let whole = fs::read(&paths[0]).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(KeyFile::decode(bytes), None, "bit {bit}");
    }
    let foreign = DirectoryKey::create(&secret).file();
    for bytes in [&whole[..100], foreign.bytes()] {
        for path in &paths {
            fs::write(path, bytes).unwrap();
            assert_eq!(start(&dir, Some(&secret)), data);
            assert_eq!(fs::read(path).unwrap(), whole);
        }
        for path in &paths {
            fs::write(path, bytes).unwrap();
        }
        assert_eq!(start(&dir, Some(&secret)), Err(SqlState::DataCorrupted));
        for path in &paths {
            fs::write(path, &whole).unwrap();
        }
    }
}

#[test]
fn the_cost_of_a_passphrase_is_stored_and_bounded() {
    let file = DirectoryKey::create(&passphrase("open sesame")).file();
    assert_eq!(file.bytes()[16..24], [1, 0, 0, 0, 3, 0, 64, 0]);
    for (cost, is_valid) in [
        ([64, 0, 0, 8], true),
        ([0, 0, 64, 0], false),
        ([3, 0, 0, 0], false),
        ([65, 0, 64, 0], false),
        ([3, 0, 1, 8], false),
    ] {
        let mut bytes = file.bytes()[..136].to_vec();
        bytes[20..24].copy_from_slice(&cost);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        assert_eq!(KeyFile::decode(bytes).is_some(), is_valid, "{cost:?}");
    }
}

#[test]
fn a_rotation_reaches_the_forks_and_no_other_directory() {
    let (dir, old, new) = (TempDir::new("key-forks"), keys(&[1]), keys(&[2]));
    start(&dir, Some(&old)).unwrap();
    let [own, other, plain] = ["own", "other", "plain"].map(|name| dir.0.join("forks").join(name));
    fs::create_dir_all(&own).unwrap();
    for name in ["manifest", NAMES[0], NAMES[1]] {
        fs::copy(dir.0.join(name), own.join(name)).unwrap();
    }
    DataDir::open(&other, Some(&old), None, 1, [1, 2]).unwrap();
    DataDir::open(&plain, None, None, 1, [1, 2]).unwrap();
    let file = rotate(&dir.0, Some(&old), new.clone()).unwrap();
    assert_eq!(stored_files(&own).unwrap(), [file]);

    let key = DirectoryKey::unlock(&dir.0, Some(&new)).unwrap().unwrap();
    for foreign in [&other, &plain] {
        assert!(!is_key_of(foreign, Some(&key)));
        assert!(key.store(foreign).is_err() && key.for_child(foreign).is_err());
    }
    DirectoryKey::unlock(&other, Some(&old)).unwrap();
    assert!(stored_files(&plain).unwrap().is_empty());

    // A reload between the copy of a fork and the start of its process.
    key.adopt(&dir.0, keys(&[3, 2])).unwrap();
    let (_, text) = key.for_child(&own).unwrap();
    assert!(text.starts_with("03".repeat(32).as_bytes()));
    DirectoryKey::unlock(&own, Some(&keys(&[3]))).unwrap();
}

#[test]
fn a_running_node_needs_the_old_key_beside_the_new_one() {
    let (dir, key) = (TempDir::new("key-adopt"), DirectoryKey::create(&keys(&[1])));
    key.store(&dir.0).unwrap();
    assert!(key.adopt(&dir.0, keys(&[2])).is_err());
    assert_eq!(key.masters().get()[..], *keys(&[1]).keys());
    key.adopt(&dir.0, keys(&[2, 1])).unwrap();
    key.adopt(&dir.0, keys(&[2])).unwrap();
    assert_eq!(key.masters().get()[..], *keys(&[2]).keys());
    assert_eq!(stored_files(&dir.0).unwrap(), [key.file()]);
}

/// Key commands are tested with the binary. A child of this process would share the locks of the other tests for a moment.
#[test]
fn a_file_gives_keys_or_a_passphrase() {
    let dir = TempDir::new("key-sources");
    let (path, line) = (dir.0.join("secret"), |byte: &str| byte.repeat(32));
    fs::write(&path, format!("{}\r\n\n{}", line("02"), line("01"))).unwrap();
    assert_eq!(KeySource::File(path.clone()).load(), Ok(keys(&[2, 1])));
    let first = KeySource::PassphraseFile(path.clone()).load();
    assert_eq!(first, Ok(passphrase(&line("02"))));
    for bad in [String::new(), format!("\n{} x", line("01"))] {
        fs::write(&path, bad).unwrap();
        let failure = KeySource::File(path.clone()).load().unwrap_err();
        assert!(!failure.message().contains(&line("01")));
        assert!(KeySource::PassphraseFile(path.clone()).load().is_err());
    }
}
