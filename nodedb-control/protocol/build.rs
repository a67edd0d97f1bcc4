//! Compiles the built files of the console (`console/dist`) into the crate, each also with gzip if that makes it smaller.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

fn list(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            list(&path, files)?
        } else {
            files.push(path)
        }
    }
    Ok(())
}

fn main() -> io::Result<()> {
    let folder = |variable| PathBuf::from(env::var_os(variable).expect("Cargo sets it"));
    let (dist, out) = (
        folder("CARGO_MANIFEST_DIR").join("../../console/dist"),
        folder("OUT_DIR"),
    );
    writeln!(io::stdout(), "cargo::rerun-if-changed=../../console/dist")?;
    let mut files = Vec::new();
    list(&dist, &mut files)?;
    files.sort();
    let mut table = String::from("&[\n");
    for (number, file) in files.iter().enumerate() {
        let plain = fs::read(file)?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&plain)?;
        let mut gzip = encoder.finish()?;
        if gzip.len() > plain.len() / 10 * 9 {
            gzip.clear();
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(&plain);
        fs::write(out.join(format!("{number}.plain")), plain)?;
        fs::write(out.join(format!("{number}.gz")), gzip)?;
        let path = Path::new("/").join(file.strip_prefix(&dist).expect("it was found there"));
        writeln!(
            table,
            "File {{ path: {path:?}, hash: {}, plain: include_bytes!(\"{number}.plain\"), \
             gzip: include_bytes!(\"{number}.gz\") }},",
            hasher.finish()
        )
        .expect("a string takes all");
    }
    fs::write(out.join("console.rs"), table + "]\n")
}
