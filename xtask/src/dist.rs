//! `cargo xtask dist [--binary FILE [--library FILE] | --pgo] [--out DIR] [KIND…]`: makes the packages of a release.
//!
//! The kinds are in [`KINDS`], and their names in `packaging/names.json`. Without a kind it makes all, except those
//! that need a C library or a Docker engine that is not there.
//!
//! Without `--binary` it first builds with the profile `distribution`. The binary writes its own manual pages and
//! completions, so it must run on this machine.
//!
//! `--pgo` adds profile-guided optimisation: it builds with counters, runs `benches/train.py`, and builds again with the
//! counts. That needs Python 3.11 and the `llvm-profdata` of the compiler's LLVM. The counts differ from run to run, and so
//! does the binary. Only the crates of the workspace are built twice, with the generic code that they use. So the code of
//! dependencies that is not generic, such as the SQL parser, gets no profile.
//!
//! The other files are in `packaging/`. It needs binutils, tar, gzip, dpkg-dev and Python 3.11, and for the browser SDK
//! npm and Rust's target for WebAssembly. All files get the time `SOURCE_DATE_EPOCH`, or that of the last commit, so the
//! same binaries give the same archives.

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

const USAGE: &str = "usage: cargo xtask dist [--binary FILE [--library FILE] | --pgo] [--out DIR] \
    [tarball] [debian] [wheel] [node] [browser] [image]";
const BUILD: &str = "build --profile distribution --locked --package nodedb-cli \
    --features nodedb-cli/jemalloc,nodedb-cli/iroh";
/// Added to [`BUILD`]. One build of both compiles their dependencies once.
const WITH_LIBRARY: &str = "--package nodedb-ffi --features nodedb-ffi/library,nodedb-ffi/iroh";
/// PyPI's usual limit for a file.
const FILE_BYTES_MAX: u64 = 100_000_000;

/// The packages, in the order in which they are made. The image is made of the tarball.
const KINDS: [&str; 6] = ["tarball", "debian", "wheel", "node", "browser", "image"];
/// The kinds that contain the C library.
const LIBRARY_KINDS: [&str; 2] = ["wheel", "node"];

/// The shell, and the file of its completions below `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/ndb"),
    ("zsh", "zsh/vendor-completions/_ndb"),
    ("fish", "fish/vendor_completions.d/ndb.fish"),
];

#[derive(Default)]
struct Options {
    binary: Option<PathBuf>,
    library: Option<PathBuf>,
    out: Option<PathBuf>,
    is_guided: bool,
    kinds: Vec<&'static str>,
}

struct Release<'a> {
    workspace: &'a Path,
    /// The name of each kind of package.
    names: Value,
    version: String,
    /// Seconds since 1970.
    time: String,
    out: PathBuf,
    /// A temporary folder.
    stage: PathBuf,
}

impl Options {
    fn parse() -> Result<Self> {
        let (mut options, mut named) = (Self::default(), Vec::new());
        let mut arguments = std::env::args().skip(2);
        while let Some(argument) = arguments.next() {
            let mut path = || anyhow::Ok(std::path::absolute(arguments.next().context(USAGE)?)?);
            match argument.as_str() {
                "--pgo" => options.is_guided = true,
                "--binary" => options.binary = Some(path()?),
                "--library" => options.library = Some(path()?),
                "--out" => options.out = Some(path()?),
                kind if KINDS.contains(&kind) => named.push(kind.to_owned()),
                _ => bail!("{USAGE}"),
            }
        }
        let is_given = options.binary.is_some();
        let is_contradictory = if is_given {
            options.is_guided
        } else {
            options.library.is_some()
        };
        ensure!(!is_contradictory, "{USAGE}");
        let is_named = |kind: &str| named.iter().any(|name| name == kind);
        let lacks_library = is_given && options.library.is_none();
        for kind in KINDS {
            let is_source = kind == "tarball" && is_named("image");
            if !(named.is_empty() || is_named(kind) || is_source) {
                continue;
            }
            let missing = match kind {
                _ if lacks_library && LIBRARY_KINDS.contains(&kind) => "--library beside --binary",
                "image" if !has_docker() => "a Docker engine",
                _ => {
                    options.kinds.push(kind);
                    continue;
                }
            };
            ensure!(named.is_empty(), "{kind} needs {missing}");
            eprintln!("{kind} is left out: it needs {missing}");
        }
        Ok(options)
    }

    /// Builds the binaries that the kinds need, unless they are given.
    fn build(&mut self, workspace: &Path, target: &Path) -> Result<()> {
        if self.binary.is_some() || self.kinds == ["browser"] {
            return Ok(());
        }
        let mut arguments = Vec::from_iter(BUILD.split(' '));
        if LIBRARY_KINDS.iter().any(|kind| self.kinds.contains(kind)) {
            arguments.extend(WITH_LIBRARY.split(' '));
            self.library = Some(target.join("distribution/libnodedb.so"));
        }
        if self.is_guided {
            build_guided(workspace, target, &arguments)?;
        } else {
            output(cargo(workspace).args(arguments))?;
        }
        self.binary = Some(target.join("distribution/ndb"));
        Ok(())
    }
}

pub fn run(workspace: &Path) -> Result<bool> {
    let mut options = Options::parse()?;
    let metadata = metadata(workspace)?;
    let target = metadata["target_directory"].as_str();
    let target = Path::new(target.context("no target folder")?);
    let out = options.out.take().unwrap_or_else(|| target.join("dist"));
    let names = fs::read_to_string(workspace.join("packaging/names.json"))?;
    let mut release = Release {
        workspace,
        names: serde_json::from_str(&names)?,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        time: time(workspace),
        stage: out.join(format!(".stage-{}", std::process::id())),
        out,
    };
    let made = release.make(&mut options, target);
    // A failure may have come before the folder was made.
    let _ = fs::remove_dir_all(&release.stage);
    let mut fits = true;
    for file in made? {
        let bytes = fs::metadata(&file)?.len();
        println!("{} ({:.1} MB)", file.display(), bytes as f64 / 1e6);
        if bytes > FILE_BYTES_MAX {
            eprintln!("{} has more than {FILE_BYTES_MAX} bytes", file.display());
            fits = false;
        }
    }
    Ok(fits)
}

fn has_docker() -> bool {
    let answer = Command::new("docker").arg("info").output();
    answer.is_ok_and(|answer| answer.status.success())
}

fn metadata(workspace: &Path) -> Result<Value> {
    let text = output(
        cargo(workspace).args("metadata --format-version=1 --locked --all-features".split(' ')),
    )?;
    Ok(serde_json::from_str(&text)?)
}

/// Builds with profile-guided optimisation. The library gets the profile of `ndb`.
fn build_guided(workspace: &Path, target: &Path, arguments: &[&str]) -> Result<()> {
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
        command.args(arguments).env("NODEDB_PGO_FLAG", flag);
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
    Ok(())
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
    fn make(&mut self, options: &mut Options, target: &Path) -> Result<Vec<PathBuf>> {
        // The short build comes first, so that a missing tool is reported before the long one.
        if options.kinds.contains(&"browser") {
            self.build_browser()?;
        }
        options.build(self.workspace, target)?;
        if let Some(binary) = &options.binary {
            let version = output(Command::new(binary).arg("--version"))?;
            let version = version.trim().strip_prefix("ndb ");
            self.version = version.context("the binary is not ndb")?.to_owned();
            self.install(&self.prefix(), binary)?;
        }
        if let Some(library) = &options.library {
            strip(library, &self.stage.join("libnodedb.so"))?;
        }
        let mut files = Vec::new();
        for kind in &options.kinds {
            match *kind {
                "tarball" => files.push(self.tarball()?),
                "debian" => files.push(self.debian()?),
                "image" => files.extend(made_by(self.script("make_image.py").arg(&self.out))?),
                kind => files.extend(self.language_package(kind)?),
            }
        }
        Ok(files)
    }

    fn name(&self, kind: &str) -> &str {
        let name = self.names[kind].as_str();
        name.expect("packaging/names.json names each kind")
    }

    /// The name of the tarball, and of the folder in it.
    fn stem(&self) -> String {
        let (name, machine) = (self.name("tarball"), std::env::consts::ARCH);
        format!("{name}-{}-{machine}-linux", self.version)
    }

    /// The folder with the files of the tarball. The other packages take theirs from it.
    fn prefix(&self) -> PathBuf {
        self.stage.join(self.stem())
    }

    fn doc(&self, prefix: &Path) -> PathBuf {
        prefix.join("share/doc").join(self.name("debian"))
    }

    fn script(&self, name: &str) -> Command {
        let mut python = Command::new("python3");
        python
            .arg("-B")
            .arg(self.workspace.join("packaging").join(name));
        python
    }

    /// Builds the browser SDK in a copy of its folder, so that no file of an earlier build is packaged.
    fn build_browser(&self) -> Result<()> {
        let (source, copy) = (
            self.workspace.join("bindings/browser"),
            self.stage.join("browser"),
        );
        self.copy("LICENSE", &copy)?;
        let sources = "src .npmrc package.json package-lock.json tsconfig.json tsconfig.build.json";
        let mut cp = Command::new("cp");
        output(
            cp.arg("-R")
                .args(sources.split(' '))
                .arg(&copy)
                .current_dir(&source),
        )?;
        let mut module = crate::child::command(source.join("wasm/build"));
        output(module.env("WASM_OUT", copy.join("dist")))?;
        for arguments in ["ci --silent", "run --silent build:js"] {
            output(
                Command::new("npm")
                    .args(arguments.split(' '))
                    .current_dir(&copy),
            )?;
        }
        let crates = licenses(&source.join("wasm"), &["nodedb-sync-wasm"])?;
        write(&copy.join("THIRD-PARTY"), &crates)
    }

    /// Makes the wheel or a package for npm. It may be split into two files.
    fn language_package(&self, kind: &str) -> Result<Vec<PathBuf>> {
        let mut script = self.script("make_package.py");
        script.args([kind, "--version", &self.version, "--time", &self.time]);
        script.arg(format!("--file-bytes-max={FILE_BYTES_MAX}"));
        script.arg("--out").arg(&self.out);
        if LIBRARY_KINDS.contains(&kind) {
            script.arg("--notices").arg(self.doc(&self.prefix()));
            script.arg("--ndb").arg(self.prefix().join("bin/ndb"));
            script.arg("--library").arg(self.stage.join("libnodedb.so"));
        } else {
            let built = self.stage.join("browser");
            script.arg("--notices").arg(&built);
            script.arg("--built").arg(&built);
        }
        made_by(&mut script)
    }

    fn tarball(&self) -> Result<PathBuf> {
        let name = self.stem();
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
        output(tar.arg(&tarball).arg(&name).current_dir(&self.stage))?;
        Ok(tarball)
    }

    /// Writes the files of the tarball and the Debian package, as they stand below `/usr` or `/usr/local`.
    fn install(&self, prefix: &Path, binary: &Path) -> Result<()> {
        let (share, doc) = (prefix.join("share"), self.doc(prefix));
        fs::create_dir_all(prefix.join("bin"))?;
        strip(binary, &prefix.join("bin/ndb"))?;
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
        let crates = licenses(self.workspace, &["nodedb-cli", "nodedb-ffi"])?;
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

    fn debian(&self) -> Result<PathBuf> {
        let (stage, name) = (&self.stage, self.name("debian"));
        let root = stage.join("debian/nodedb");
        let (control, doc) = (root.join("DEBIAN"), self.doc(&root.join("usr")));
        fs::create_dir_all(&control)?;
        let mut cp = Command::new("cp");
        output(cp.arg("-a").arg(self.prefix()).arg(root.join("usr")))?;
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
            "{name} ({version}) stable; urgency=medium\n\n  * See CHANGELOG.md.gz.\n\n -- {maintainer}  {date}"
        );
        write(&doc.join("changelog"), &changes)?;
        let finish = "gzip -9n usr/share/man/man1/* usr/share/doc/*/changelog usr/share/doc/*/CHANGELOG.md \
            usr/share/doc/*/THIRD-PARTY && chmod -R go+rX,go-w . \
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
            ("Package", name),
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
            "{name}_{}_{}.deb",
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

fn strip(binary: &Path, stripped: &Path) -> Result<()> {
    let mut strip = Command::new("strip");
    strip.args(["--remove-section=.comment", "-o"]);
    output(strip.arg(stripped).arg(binary)).map(drop)
}

/// Runs a script that prints the files that it has made.
fn made_by(script: &mut Command) -> Result<Vec<PathBuf>> {
    Ok(output(script)?.lines().map(PathBuf::from).collect())
}

/// The libraries in these crates of a workspace, and the texts of their licenses. Equal texts are listed once.
fn licenses(workspace: &Path, crates: &[&str]) -> Result<String> {
    let mut tree = cargo(workspace);
    tree.args("tree --locked --all-features --edges=normal,no-proc-macro --prefix=none".split(' '));
    let linked = output(tree.args(crates.iter().map(|name| format!("--package={name}"))))?;
    let metadata = metadata(workspace)?;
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
