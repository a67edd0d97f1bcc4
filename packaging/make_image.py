"""Builds the container image from the tarball in a folder, and saves it there: python3 packaging/make_image.py DIR

It needs a Docker engine, and compiles nothing: the tarball replaces the stage `unpacked` of the Dockerfile.
`cargo xtask dist` runs it, and it prints the file that it has made.
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
NAMES = json.loads((HERE / "names.json").read_text())


def main(dist: Path):
    tarballs = list(dist.glob("*-linux.tar.gz"))
    if len(tarballs) != 1:
        raise SystemExit(f"{dist} must have one tarball, and has {len(tarballs)}")
    version, machine = re.fullmatch(rf"{NAMES['tarball']}-(.+)-(\w+)-linux\.tar\.gz", tarballs[0].name).groups()
    tags = [f"{NAMES['image']}:{version}", f"{NAMES['image']}:latest"]
    with tempfile.TemporaryDirectory() as unpacked:
        subprocess.run(["tar", "-xf", tarballs[0], "-C", unpacked, "--strip-components=1"], check=True)
        options = [f"--build-context=unpacked={unpacked}", *(f"--tag={tag}" for tag in tags)]
        subprocess.run(["docker", "build", *options, HERE.parent], check=True, stdout=sys.stderr)
    file = dist / f"{NAMES['image'].rsplit('/')[-1]}-{version}-{machine}-image.tar"
    subprocess.run(["docker", "save", "--output", file, *tags], check=True)
    subprocess.run(["gzip", "--force", "--no-name", file], check=True)
    print(f"{file}.gz")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__))
