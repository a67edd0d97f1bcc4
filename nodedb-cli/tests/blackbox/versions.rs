//! Files of another format version are refused by name, with an exit code of their own.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nodedb_types::failure::OTHER_FORMAT_HINT;

use crate::server::{Folder, Server, Start};

const START: Start = Start {
    cores: 2,
    io: "auto",
};

/// Changes the version of every block of a file that begins with this magic; gives their number.
fn change_versions(path: &Path, magic: &[u8], block: usize, blocks: usize) -> usize {
    let file = std::fs::File::options().read(true).write(true).open(path);
    let file = file.expect("the file");
    let mut changed = 0;
    for at in (0..blocks).map(|n| (n * block) as u64) {
        let mut head = vec![0; magic.len() + 1];
        if file.read_exact_at(&mut head, at).is_ok() && head.starts_with(magic) {
            let version = [head[magic.len()] + 6];
            let place = at + magic.len() as u64;
            file.write_all_at(&version, place).expect("the version");
            changed += 1;
        }
    }
    changed
}

/// Changes the versions in all files of a folder whose names begin so.
fn change_all(folder: &Path, begin: &str, magic: &[u8], block: usize, blocks: usize) {
    let mut changed = 0;
    for entry in std::fs::read_dir(folder).expect("the folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        if name.starts_with(begin) {
            changed += change_versions(&path, magic, block, blocks);
        }
    }
    assert!(changed > 0, "nothing in {} has a version", folder.display());
}

fn refused(folder: &Path, says: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .args(["serve", "--pg-port", "0", "--http-port", "0"])
        .args(["--native-port", "0", "--data-dir"])
        .arg(folder)
        .stdin(Stdio::null());
    let output = command.output().expect("the binary starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains(says), "{said}");
    assert!(said.contains(OTHER_FORMAT_HINT), "{said}");
    assert_eq!(output.status.code(), Some(4), "{said}");
}

#[tokio::test]
async fn files_of_another_version_are_refused_by_name() {
    for kind in ["manifest", "log", "store"] {
        let folder = Folder::new("version");
        let server = Server::start(folder.path(), START);
        let client = server.connect().await;
        for sql in [
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "INSERT INTO t VALUES (1), (2), (3)",
        ] {
            client.simple_query(sql).await.expect(sql);
        }
        match kind {
            "manifest" => {
                server.kill();
                let path = folder.path().join("manifest");
                let text = std::fs::read_to_string(&path).expect("the manifest");
                let (lines, _) = text.split_once("crc32c").expect("a checksum");
                let other = lines.replace("format = 13", "format = 5");
                assert_ne!(lines, other);
                std::fs::write(path, other).expect("the manifest");
                refused(
                    folder.path(),
                    "manifest has format version 5; this program reads versions 9 to 13",
                );
            }
            "log" => {
                server.kill();
                change_all(&folder.path().join("wal"), "wal-", b"NDBW", 4096, 256);
                refused(
                    folder.path(),
                    "wal has format version 7; this program reads version 1",
                );
            }
            _ => {
                // Its end writes a checkpoint.
                assert!(server.terminate().success());
                change_all(&folder.path().join("store"), "shard-", b"NDBSTORE", 8192, 2);
                refused(
                    folder.path(),
                    "has format version 11; this program reads version 5",
                );
            }
        }
    }
}

#[tokio::test]
async fn a_changed_bit_of_the_manifest_is_noticed() {
    let folder = Folder::new("manifest");
    let backup = Folder::new("manifest-backup");
    let server = Server::start(folder.path(), START);
    let path = folder.path().join("manifest");
    let mut bytes = std::fs::read(&path).expect("the manifest");
    // The last digit of the seed of the hash that spreads keys over shards.
    let seed = bytes.windows(4).position(|w| w == b"seed").expect("a seed");
    bytes[seed + 23] ^= 1;
    std::fs::write(&path, bytes).expect("the manifest");
    let sql = format!("BACKUP TO '{}'", backup.path().display());
    let refused = server.connect().await.simple_query(&sql).await;
    let refused = refused.expect_err("it would be of no use");
    assert_eq!(refused.code().map(|code| code.code()), Some("XX001"));
    assert!(server.terminate().success());

    let ndb = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
        let output = command.args(arguments).arg(folder.path()).output();
        let output = output.expect("the binary starts");
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
            + &String::from_utf8_lossy(&output.stderr)
    };
    for arguments in [&["check"][..], &["serve", "--data-dir"]] {
        let said = ndb(arguments);
        assert!(said.contains("manifest: its checksum is wrong"), "{said}");
    }
}
