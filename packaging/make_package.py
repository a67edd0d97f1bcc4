"""Writes the wheel, the package for Node.js or that of the browser SDK. `cargo xtask dist` runs it, and it prints the files.

The metadata comes from the manifests in bindings/, the names from names.json, and the version from the caller. The
wheel and the package for Node.js contain `ndb` and the C library. If that makes a file too large, as with a debug build,
`ndb` moves into a second package whose name ends in `-cli`, and the first depends on it.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import platform
import re
import subprocess
import tarfile
import time
import tomllib
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
BINDINGS = HERE.parent / "bindings"
NAMES = json.loads((HERE / "names.json").read_text())
NOTICES = ["LICENSE", "NOTICE", "THIRD-PARTY", "ATTRIBUTION.md"]
NODE_MACHINES = {"x86_64": "x64", "aarch64": "arm64"}
# Level 9 takes several times as long, and saves about one percent.
COMPRESSION = 6
CLI_SUMMARY = "The program ndb: NodeDB's server, shell and tools"

# The contents of an archive, by path.
Files = dict[str, bytes]


def files_below(folder: Path, *patterns: str) -> Files:
    paths = (path for pattern in patterns for path in folder.glob(pattern) if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths}


def mode(data: bytes) -> int:
    return 0o755 if data.startswith(b"\x7fELF") else 0o644


def python_version(version: str) -> str:
    """Writes 1.0.0-rc.1 as 1.0.0rc1 (PEP 440)."""
    found = re.fullmatch(r"(\d+\.\d+\.\d+)(?:-(alpha|beta|rc)\.(\d+))?", version)
    if not found:
        raise SystemExit(f"the version {version} does not follow docs/reference/stability.md")
    return found[1] + ({"alpha": "a", "beta": "b", "rc": "rc"}[found[2]] + found[3] if found[2] else "")


def wheel_tag(*binaries: Path) -> str:
    """Names the oldest glibc that has the symbols of the binaries (PEP 600), so that pip refuses older systems."""
    needed = subprocess.check_output(["objdump", "--private-headers", *binaries], text=True)
    minor = max(map(int, re.findall(r"GLIBC_2\.(\d+)", needed)))
    return f"py3-none-manylinux_2_{minor}_{platform.machine()}"


def write_wheel(options, name: str, fields: list[str], files: Files, scripts: Files) -> Path:
    version, tag = python_version(options.version), wheel_tag(options.ndb, options.library)
    stem = f"{re.sub(r'[-_.]+', '_', name).lower()}-{version}"
    notices = files_below(options.notices, *NOTICES)
    header = ["Metadata-Version: 2.4", f"Name: {name}", f"Version: {version}"]
    metadata = [*header, *fields, *(f"License-File: {notice}" for notice in notices)]
    files = {
        **dict(sorted(files.items())),
        **{f"{stem}.data/scripts/{script}": data for script, data in scripts.items()},
        **{f"{stem}.dist-info/licenses/{notice}": data for notice, data in notices.items()},
        f"{stem}.dist-info/METADATA": "".join(f"{line}\n" for line in metadata).encode(),
        f"{stem}.dist-info/WHEEL": f"Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
    }
    digest = lambda data: base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
    record = "".join(f"{path},sha256={digest(data)},{len(data)}\n" for path, data in files.items())
    files[f"{stem}.dist-info/RECORD"] = f"{record}{stem}.dist-info/RECORD,,\n".encode()
    file = options.out / f"{stem}-{tag}.whl"
    with zipfile.ZipFile(file, "w") as archive:
        for path, data in files.items():
            # A zip file has no times before 1980.
            entry = zipfile.ZipInfo(path, max(time.gmtime(options.time)[:6], (1980, 1, 1, 0, 0, 0)))
            entry.external_attr = (0o100000 | mode(data)) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED, COMPRESSION)
    return file


def write_npm(options, manifest: dict, files: Files, suffix: str = "") -> Path:
    manifest = {key: value for key, value in manifest.items() if key not in ["scripts", "devDependencies", "files"]}
    manifest["version"] = options.version
    files = {**files, **files_below(options.notices, *NOTICES), "package.json": json.dumps(manifest, indent=2).encode()}
    file = options.out / f"{manifest['name'].lstrip('@').replace('/', '-')}-{options.version}{suffix}.tgz"
    with gzip.GzipFile(file, "wb", COMPRESSION, mtime=0) as packed, tarfile.open(fileobj=packed, mode="w") as archive:
        for path, data in sorted(files.items()):
            entry = tarfile.TarInfo(f"package/{path}")
            entry.size, entry.mode, entry.mtime = len(data), mode(data), options.time
            archive.addfile(entry, io.BytesIO(data))
    return file


def wheel(options, is_split: bool) -> list[Path]:
    project = tomllib.loads((BINDINGS / "python/pyproject.toml").read_text())["project"]
    name, terms = NAMES["wheel"], f"License-Expression: {project['license']}"
    fields = [f"Summary: {project['description']}", terms, f"Requires-Python: {project['requires-python']}"]
    for extra, needs in project["optional-dependencies"].items():
        fields += [f"Provides-Extra: {extra}", *(f'Requires-Dist: {need}; extra == "{extra}"' for need in needs)]
    files = files_below(BINDINGS / "python", "nodedb/*.py", "nodedb/py.typed")
    files["nodedb/libnodedb.so"] = options.library.read_bytes()
    scripts = {"ndb": options.ndb.read_bytes()}
    if not is_split:
        return [write_wheel(options, name, fields, files, scripts)]
    fields.append(f"Requires-Dist: {name}-cli=={python_version(options.version)}")
    return [
        write_wheel(options, name, fields, files, {}),
        write_wheel(options, f"{name}-cli", [f"Summary: {CLI_SUMMARY}", terms], {}, scripts),
    ]


def node(options, is_split: bool) -> list[Path]:
    name, machine = NAMES["node"], NODE_MACHINES[platform.machine()]
    system, suffix = {"os": ["linux"], "cpu": [machine], "libc": ["glibc"]}, f"-linux-{machine}"
    manifest = {**json.loads((BINDINGS / "node/package.json").read_text()), "name": name, **system}
    files = files_below(BINDINGS / "node", "*.js", "*.d.ts", "lib/**/*.js")
    files["libnodedb.so"] = options.library.read_bytes()
    command, program = {"bin": {"ndb": "bin/ndb"}}, {"bin/ndb": options.ndb.read_bytes()}
    if not is_split:
        return [write_npm(options, manifest | command, files | program, suffix)]
    manifest["dependencies"][f"{name}-cli"] = options.version
    second = {"name": f"{name}-cli", "description": CLI_SUMMARY, "license": manifest["license"], **system, **command}
    return [write_npm(options, manifest, files, suffix), write_npm(options, second, program, suffix)]


def browser(options) -> list[Path]:
    manifest = {**json.loads((options.built / "package.json").read_text()), "name": NAMES["browser"]}
    return [write_npm(options, manifest, files_below(options.built, "dist/**/*"))]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["wheel", "node", "browser"])
    parser.add_argument("--version", required=True)
    parser.add_argument("--time", type=int, required=True, help="of all files, in seconds since 1970")
    parser.add_argument("--file-bytes-max", type=int, required=True)
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument("--notices", type=Path, required=True, help="the folder with the licenses")
    parser.add_argument("--ndb", type=Path)
    parser.add_argument("--library", type=Path)
    parser.add_argument("--built", type=Path, help="the browser SDK's folder, after its build")
    options = parser.parse_args()
    if options.kind == "browser":
        made = browser(options)
    else:
        make = wheel if options.kind == "wheel" else node
        made = make(options, is_split=False)
        if made[0].stat().st_size > options.file_bytes_max:
            made = make(options, is_split=True)
    print(*made, sep="\n")


if __name__ == "__main__":
    main()
