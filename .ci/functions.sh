# shellcheck shell=bash disable=SC2154
# The functions that the commands in steps.toml can call. The head of that file lists the variables.

oracle() { # oracle MODULE OPTION…: runs a program of oracles/
    (cd oracles && exec "$venv/bin/python" -u -m "$@")
}

with_key() { # with_key COMMAND…: the data directories that the command makes are encrypted
    (umask 077 && openssl rand -hex 32 >"$scratch/master.key") && NODEDB_KEY_FILE=$scratch/master.key "$@"
}

cargo_with_iroh() { # cargo_with_iroh COMMAND OPTION…: for the server with the feature iroh, unoptimised, in the target folder's iroh/
    local crate quick=(--config profile.dev.debug=false)
    for crate in data types inference; do quick+=(--config "profile.dev.package.nodedb-$crate.opt-level=0"); done
    CARGO_TARGET_DIR=$CARGO_TARGET_DIR/iroh cargo "$1" --quiet --locked "${quick[@]}" \
        --package nodedb-cli --features nodedb-cli/iroh "${@:2}"
}

has() { # has PROGRAM
    command -v "$1" >/dev/null
}

skip() { # skip NAME REASON: records a skip for the summary
    printf '%s\t%s\n' "$1" "$2" >>"$NODEDB_TEST_SKIPS"
}

is_root() { # is_root NAME: whether root runs this; records a skip if not
    [ "$(id -u)" = 0 ] && return
    skip "$1" "run this step as root"
    return 1
}

has_data() { # has_data FOLDER SOURCE: whether the test data has this folder; records a skip if not
    [ -d "$NODEDB_TEST_DATA/$1" ] && return
    skip "$1" "get $2; see oracles/README.md#test-data"
    return 1
}

has_postgres_source() { # whether PostgreSQL's $regress files and $grammar are there; downloads them once, or records a skip
    local source=$cache/nodedb-ci-postgres-source
    regress=$source/test/regress grammar=$source/backend/parser/gram.y
    [ -f "$regress/parallel_schedule" ] && return
    # Few machines list source packages, so apt gets its own list with the machine's mirrors.
    local apt=(apt-get -qq -o "Dir::Etc::SourceList=$scratch/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch" -o "APT::Sandbox::User=$(id -un)")
    apt-get indextargets --no-release-info --format 'deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Component: main' |
        sort -u >"$scratch/sources.list"
    mkdir -p "$source" "$scratch/lists/partial" && "${apt[@]}" update &&
        (cd "$scratch" && "${apt[@]}" source --download-only postgresql-15) &&
        tar -xf "$scratch"/postgresql-15_*.orig.tar.bz2 -C "$source" --strip-components=2 \
            --wildcards '*/src/test/regress' '*/src/backend/parser/gram.y' &&
        return
    rm -rf "$source"
    skip postgres_source "apt could not download the source of postgresql-15"
    return 1
}

download_model() { # download_model NAME FILE…: the files that every model has and these, under their paths on the Hub
    local file
    for file in config.json tokenizer.json model.safetensors "${@:2}"; do
        curl --silent --show-error --fail --location --retry 3 --create-dirs \
            --output "$cache/nodedb-ci-models/$1/resolve/main/$file" \
            "${HF_ENDPOINT:-https://huggingface.co}/$1/resolve/main/$file" || return
    done
}

mirror_models() { # serves the downloaded models until the command ends, and points HF_ENDPOINT at them
    local output port
    exec {output}< <(exec python3 -u -m http.server --bind 127.0.0.1 --directory "$cache/nodedb-ci-models" 0 2>/dev/null)
    # shellcheck disable=SC2064
    trap "kill $!" EXIT
    # It prints "Serving HTTP on 127.0.0.1 port 40000 …".
    read -r _ _ _ _ _ port _ <&"$output" && export HF_ENDPOINT=http://127.0.0.1:$port
}

install_from_conda() { # install_from_conda PACKAGE VERSION [MORE…]
    rm -rf "$cache/nodedb-ci-$1-$2"
    has micromamba || { echo "put $1 $2 or micromamba on the PATH"; return 1; }
    micromamba create -q -y -p "$cache/nodedb-ci-$1-$2" -c conda-forge "$1=$2" "${@:3}"
}

use_node() { # puts the Node.js of `install_node` before an older one of the machine
    PATH=$cache/nodedb-ci-nodejs-26/programs:$PATH
}

install_node() { # only three programs go on the PATH, because conda's bin/ also has openssl and others
    local prefix=$cache/nodedb-ci-nodejs-26
    install_from_conda nodejs 26 && mkdir "$prefix/programs" && ln -s "$prefix"/bin/{node,npm,npx} "$prefix/programs"
}

install_rust_tool() { # install_rust_tool NAME VERSION: conda-forge has a binary, and compiling takes several minutes
    has micromamba && install_from_conda "$1" "$2" && return
    CARGO_TARGET_DIR=$scratch/$1 cargo install --quiet --locked --root "$cache/nodedb-ci-$1-$2" "$1@$2"
}

unpack_with_dependencies() { # unpack_with_dependencies NAME PACKAGE…: unpacks the packages, and those that they lack
    rm -rf "$cache/nodedb-ci-$1"
    mkdir -p "$cache" && cd "$scratch" || return
    local missing
    missing=$(apt-get --simulate --no-install-recommends --reinstall install "${@:2}" | awk '/^Inst/ { print $2 }')
    # shellcheck disable=SC2086
    apt-get -q download $missing || { apt-get -q update && apt-get -q download $missing; } || return
    for file in *.deb; do dpkg -x "$file" "$cache/nodedb-ci-$1" || return; done
}

unpack_package() { # unpack_package NAME: for a Debian package whose installation would start a service
    mkdir -p "$cache" && cd "$scratch" || return
    apt-get -q download "$1" || { apt-get -q update && apt-get -q download "$1"; } || return
    dpkg -x "$1"_*.deb "$cache/nodedb-ci-$1"
}
