//! `cargo xtask dist [--binary FILE | --pgo] [--out DIR]`: makes a tarball and a Debian package.
//!
//! Without `--binary` it first builds with the profile `distribution`. The binary writes its own manual pages and
//! completions, so it must run on this machine.
//!
//! `--pgo` adds profile-guided optimisation: it builds with counters, runs `benches/train.py`, and builds again with the
//! counts. That needs Python 3.11 and the `llvm-profdata` of the compiler's LLVM. The counts differ from run to run, and so
//! does the binary. Only the crates of the workspace are built twice, with the generic code that they use. So the code of
//! dependencies that is not generic, such as the SQL parser, gets no profile.
//!
//! The other files are in `packaging/`. It needs binutils, tar, gzip and dpkg-dev. All files get the
//! time `SOURCE_DATE_EPOCH`, or that of the last commit, so the same binary gives the same archives.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// The project has no mail address. `DEBEMAIL` gives that of a packager.
const MAINTAINER: &str = "The NodeDB authors";
const NO_ADDRESS: &str = "nodedb@example.org";
const DESCRIPTION: &str = "\
multi-model database server that speaks the PostgreSQL protocol
 NodeDB stores tables, documents, key-value pairs, columns, time series,
 geometries, vectors, arrays, graphs and full text. One SQL statement can use
 all of them in one transaction.
 .
 This package has the server, its systemd service, the shell and the tools.";

const USAGE: &str = "usage: cargo xtask dist [--binary FILE | --pgo] [--out DIR]";
const BUILD: &str =
    "build --profile distribution --locked --package nodedb-cli --features jemalloc";

/// The shell, and the file of its completions below `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/ndb"),
    ("zsh", "zsh/vendor-completions/_ndb"),
    ("fish", "fish/vendor_completions.d/ndb.fish"),
];

struct Release<'a> {
    workspace: &'a Path,
    version: String,
    /// Seconds since 1970.
    time: String,
    out: PathBuf,
}

pub fn run(workspace: &Path) -> Result<bool> {
    let (mut binary, mut out, mut is_guided) = (None, None, false);
    let mut arguments = std::env::args().skip(2);
    while let Some(option) = arguments.next() {
        if option == "--pgo" {
            is_guided = true;
            continue;
        }
        match (option.as_str(), arguments.next()) {
            ("--binary", Some(file)) => binary = Some(PathBuf::from(file)),
            ("--out", Some(dir)) => out = Some(PathBuf::from(dir)),
            _ => bail!("{USAGE}"),
        }
    }
    let metadata = output(cargo(workspace).args(["metadata", "--format-version=1", "--locked"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let target = Path::new(
        metadata["target_directory"]
            .as_str()
            .context("no target folder")?,
    );
    let binary = match binary {
        Some(_) if is_guided => bail!("{USAGE}"),
        Some(binary) => std::path::absolute(binary)?,
        None if is_guided => build_guided(workspace, target)?,
        None => {
            output(cargo(workspace).args(BUILD.split(' ')))?;
            target.join("distribution/ndb")
        }
    };
    let version = output(Command::new(&binary).arg("--version"))?;
    let version = version
        .trim()
        .strip_prefix("ndb ")
        .context("the binary is not ndb")?;
    let release = Release {
        workspace,
        version: version.to_owned(),
        time: time(workspace),
        out: std::path::absolute(out.unwrap_or_else(|| target.join("dist")))?,
    };
    let stage = release.out.join(format!(".stage-{}", std::process::id()));
    let made = release.make(&stage, &binary, &metadata);
    // A failure may have come before the folder was made.
    let _ = fs::remove_dir_all(&stage);
    for file in made? {
        println!(
            "{} ({} MB)",
            file.display(),
            fs::metadata(&file)?.len() >> 20
        );
    }
    Ok(true)
}

/// Builds with profile-guided optimisation, and returns the binary.
fn build_guided(workspace: &Path, target: &Path) -> Result<PathBuf> {
    // A missing tool is reported before the long build.
    let profdata = llvm_profdata()?;
    let training = || {
        let mut python = Command::new("python3");
        python.arg("-B").arg(workspace.join("benches/train.py"));
        python
    };
    output(training().arg("--help"))?;

    let (binary, wrapper) = (target.join("distribution/ndb"), target.join("pgo/rustc"));
    // Both builds need the same wrapper, because its path is part of the names of all functions.
    write(&wrapper, "#!/bin/sh\nexec \"$@\" \"$NODEDB_PGO_FLAG\"\n")?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let build = |flag: String| {
        // Cargo does not see that the flag has changed.
        let clean = "clean --profile distribution --workspace";
        output(cargo(workspace).args(clean.split(' ')))?;
        let mut command = cargo(workspace);
        command.args(BUILD.split(' ')).env("NODEDB_PGO_FLAG", flag);
        output(command.env("RUSTC_WORKSPACE_WRAPPER", &wrapper))
    };
    let (raw, merged) = (target.join("pgo/raw"), target.join("pgo/ndb.profdata"));
    build(format!("-Cprofile-generate={}", raw.display()))?;
    // The counts of an earlier run would be added.
    if raw.exists() {
        fs::remove_dir_all(&raw)?;
    }
    fs::create_dir_all(&raw)?;
    let mut train = training();
    train.env_remove("LLVM_PROFILE_FILE");
    output(train.arg("--ndb").arg(&binary))?;
    let has_counts = fs::read_dir(&raw)?.next().is_some();
    ensure!(has_counts, "the training has written no profile");
    let mut merge = Command::new(profdata);
    output(merge.args(["merge", "-o"]).arg(&merged).arg(&raw))?;
    build(format!("-Cprofile-use={}", merged.display()))?;
    Ok(binary)
}

/// Finds the program that merges profiles. That of a Linux distribution is usually too old for the compiler's format.
fn llvm_profdata() -> Result<PathBuf> {
    let path = match std::env::var_os("LLVM_PROFDATA") {
        Some(path) => PathBuf::from(path),
        None => Path::new(&rustc_print("target-libdir")?).with_file_name("bin/llvm-profdata"),
    };
    let hint = "run `rustup component add llvm-tools`, or name llvm-profdata in LLVM_PROFDATA";
    output(Command::new(&path).args(["merge", "--help"])).context(hint)?;
    Ok(path)
}

fn rustc_print(what: &str) -> Result<String> {
    let text = output(Command::new("rustc").args(["--print", what]))?;
    Ok(text.trim().to_owned())
}

impl Release<'_> {
    fn make(&self, stage: &Path, binary: &Path, metadata: &Value) -> Result<[PathBuf; 2]> {
        let name = format!("nodedb-{}-{}-linux", self.version, std::env::consts::ARCH);
        let prefix = stage.join(&name);
        self.install(&prefix, binary, metadata)?;
        let tarball = self.out.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args([
            "--create",
            "--gzip",
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
        ]);
        tar.args([
            "--mode=go+rX,go-w",
            &format!("--mtime=@{}", self.time),
            "--file",
        ]);
        output(tar.arg(&tarball).arg(&name).current_dir(stage))?;
        Ok([tarball, self.debian(stage, &prefix)?])
    }

    /// Writes the files that both archives have, as they stand below `/usr` or `/usr/local`.
    fn install(&self, prefix: &Path, binary: &Path, metadata: &Value) -> Result<()> {
        let (share, doc) = (prefix.join("share"), prefix.join("share/doc/nodedb"));
        fs::create_dir_all(prefix.join("bin"))?;
        let mut strip = Command::new("strip");
        strip.args(["--remove-section=.comment", "-o"]);
        output(strip.arg(prefix.join("bin/ndb")).arg(binary))?;
        output(
            Command::new(binary)
                .args(["manual", "--dir"])
                .arg(share.join("man/man1")),
        )?;
        for (shell, file) in COMPLETIONS {
            write(
                &share.join(file),
                &output(Command::new(binary).args(["completions", shell]))?,
            )?;
        }
        for file in [
            "LICENSE",
            "NOTICE",
            "CHANGELOG.md",
            "nodedb-cli/data/ATTRIBUTION.md",
        ] {
            self.copy(file, &doc)?;
        }
        self.copy("packaging/nodedb.service", &doc.join("examples"))?;
        self.copy("packaging/nginx.conf", &doc.join("examples"))?;
        self.copy("packaging/kubernetes.yaml", &doc.join("examples"))?;
        self.copy("packaging/nodedb.toml", &doc.join("examples"))?;
        for file in ["alerts.yml", "dashboard.json", "prometheus.yml"] {
            let file = format!("packaging/monitoring/{file}");
            self.copy(&file, &share.join("nodedb/monitoring"))?;
        }
        let crates = licenses(self.workspace, metadata)?;
        let console = fs::read_to_string(self.workspace.join("console/dist/licenses.txt"))?;
        write(
            &doc.join("THIRD-PARTY"),
            &format!("{crates}\n==== The console\n\n{console}"),
        )
    }

    fn copy(&self, file: &str, folder: &Path) -> Result<()> {
        let text = fs::read_to_string(self.workspace.join(file)).context(file.to_owned())?;
        write(&folder.join(file.rsplit('/').next().unwrap_or(file)), &text)
    }

    /// Moves `prefix` into a package.
    fn debian(&self, stage: &Path, prefix: &Path) -> Result<PathBuf> {
        let root = stage.join("debian/nodedb");
        let (control, doc) = (root.join("DEBIAN"), root.join("usr/share/doc/nodedb"));
        fs::create_dir_all(&control)?;
        fs::rename(prefix, root.join("usr"))?;
        fs::remove_file(doc.join("LICENSE"))?;
        fs::remove_dir_all(doc.join("examples"))?;
        self.copy("packaging/debian/copyright", &doc)?;
        self.copy("packaging/nodedb.service", &root.join("lib/systemd/system"))?;
        self.copy("packaging/nodedb.toml", &root.join("etc/nodedb"))?;
        write(&control.join("conffiles"), "/etc/nodedb/nodedb.toml\n")?;
        for script in ["postinst", "prerm", "postrm"] {
            self.copy(&format!("packaging/debian/{script}"), &control)?;
            fs::set_permissions(control.join(script), fs::Permissions::from_mode(0o755))?;
        }
        // In Debian's order, 1.0~rc1 comes before 1.0.
        let version = self.version.replace('-', "~");
        let address = std::env::var("DEBEMAIL").unwrap_or_else(|_| NO_ADDRESS.to_owned());
        let maintainer = format!("{MAINTAINER} <{address}>");
        let date = output(Command::new("date").args(["-uR", "-d", &format!("@{}", self.time)]))?;
        let changes = format!(
            "nodedb ({version}) stable; urgency=medium\n\n  * See CHANGELOG.md.gz.\n\n -- {maintainer}  {date}"
        );
        write(&doc.join("changelog"), &changes)?;
        let finish = "gzip -9n usr/share/man/man1/* usr/share/doc/nodedb/changelog usr/share/doc/nodedb/CHANGELOG.md \
            usr/share/doc/nodedb/THIRD-PARTY && chmod -R go+rX,go-w . \
            && find lib usr -type f | LC_ALL=C sort | xargs md5sum >DEBIAN/md5sums && du -sk --apparent-size . | cut -f1";
        let kilobytes = output(Command::new("sh").args(["-c", finish]).current_dir(&root))?;

        // dpkg-shlibdeps runs only in a source tree.
        write(
            &stage.join("debian/control"),
            "Source: nodedb\n\nPackage: nodedb\nArchitecture: any\n",
        )?;
        let mut libraries = Command::new("dpkg-shlibdeps");
        let libraries = output(
            libraries
                .args(["-O", "debian/nodedb/usr/bin/ndb"])
                .current_dir(stage),
        )?;
        let libraries = libraries.trim().trim_start_matches("shlibs:Depends=");
        let architecture = output(Command::new("dpkg").arg("--print-architecture"))?;
        let fields = [
            ("Package", "nodedb"),
            ("Version", &version),
            ("Architecture", architecture.trim()),
            ("Maintainer", &maintainer),
            ("Installed-Size", kilobytes.trim()),
            ("Depends", &format!("{libraries}, adduser")),
            ("Recommends", "ca-certificates"),
            ("Suggests", "less, postgresql-client"),
            ("Section", "database"),
            ("Priority", "optional"),
            ("Description", DESCRIPTION),
        ];
        write(
            &control.join("control"),
            &fields
                .map(|(name, value)| format!("{name}: {value}\n"))
                .concat(),
        )?;
        let package = self.out.join(format!(
            "nodedb_{}_{}.deb",
            self.version,
            architecture.trim()
        ));
        let mut build = Command::new("dpkg-deb");
        build
            .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
            .arg(&root)
            .arg(&package);
        output(build.env("SOURCE_DATE_EPOCH", &self.time))?;
        Ok(package)
    }
}

/// The libraries in the binary, and the texts of their licenses. Equal texts are listed once.
fn licenses(workspace: &Path, metadata: &Value) -> Result<String> {
    let tree = "tree --locked --package=nodedb-cli --all-features --edges=normal,no-proc-macro --prefix=none";
    let linked = output(cargo(workspace).args(tree.split(' ')))?;
    let (mut list, mut texts) = (String::new(), BTreeMap::<String, Vec<&str>>::new());
    for package in metadata["packages"].as_array().context("no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let title = format!("{} v{}", field("name"), field("version"));
        if package["source"].is_null() || !linked.lines().any(|line| line == title) {
            continue;
        }
        list += &format!("{title}: {}\n", field("license"));
        for entry in fs::read_dir(Path::new(field("manifest_path")).with_file_name(""))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().to_uppercase();
            if ["LICEN", "COPYING", "NOTICE"]
                .iter()
                .any(|word| name.starts_with(word))
                && let Ok(text) = fs::read_to_string(entry.path())
            {
                texts.entry(text).or_default().push(field("name"));
            }
        }
    }
    let section =
        |(text, names): (String, Vec<&str>)| format!("\n==== {}\n\n{text}\n", names.join(", "));
    Ok(list + &String::from_iter(texts.into_iter().map(section)))
}

fn time(workspace: &Path) -> String {
    let mut git = Command::new("git");
    git.args(["log", "-1", "--format=%ct"])
        .current_dir(workspace);
    let now = || {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs()
    };
    let time = std::env::var("SOURCE_DATE_EPOCH").or_else(|_| output(&mut git));
    time.map_or_else(|_| now().to_string(), |time| time.trim().to_owned())
}

fn cargo(workspace: &Path) -> Command {
    let mut command = crate::child::command(env!("CARGO"));
    command.current_dir(workspace);
    command
}

/// Runs a program and returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let done = command.stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("cannot run {program}"))?;
    ensure!(done.status.success(), "{program} failed: {}", done.status);
    Ok(String::from_utf8(done.stdout)?)
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(path.with_file_name(""))?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
