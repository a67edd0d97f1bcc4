# Sourced by every script. Usage of each: NAME.sh HOST PORT USER DB, on an empty database.
# APPS_CACHE is where packages are installed; APPS_INSTALL_ONLY=1 stops after that.
# With APPS_KEEP=1 a script does not undo its migrations at the end.
# APPS_ADMIN is the superuser for the steps that need one in PostgreSQL too. The default is USER.
# NDB is the binary, and APPS_NATIVE the address of the native protocol, for the scripts that run ndb itself.
set -euo pipefail
[ $# -eq 4 ] || { echo "usage: $0 HOST PORT USER DB" >&2; exit 2; }
export PGHOST=$1 PGPORT=$2 PGUSER=$3 PGDATABASE=$4 PGSSLMODE=disable
unset PYTHONDONTWRITEBYTECODE
export AT="$3@$1:$2/$4"
export URL="postgresql://$AT"
export ADMIN_URL="postgresql://${APPS_ADMIN:-$3}@$1:$2/$4"
HOME_OF_APP="${APPS_CACHE:?name a cache directory}/$(basename "$0" .sh)"
WORK=$(mktemp -d)
clean_up() { kill $(jobs -p) 2>/dev/null || true; rm -rf "$WORK"; }
trap clean_up EXIT
mkdir -p "$HOME_OF_APP"
cd "$WORK"

# once INSTALLER PACKAGE...: runs the installer unless this very list is installed already.
once() {
  [ "$(cat "$HOME_OF_APP/.$1" 2>/dev/null)" = "$*" ] || { "$@"; echo "$*" >"$HOME_OF_APP/.$1"; }
  [ -z "${APPS_INSTALL_ONLY:-}" ] || exit 0
}
_pypi() {
  if command -v uv >/dev/null; then uv venv -q --allow-existing -p python3 "$HOME_OF_APP" && uv pip install -q -p "$HOME_OF_APP" "$@"
  else python3 -m venv "$HOME_OF_APP" && "$HOME_OF_APP/bin/pip" install -q "$@"; fi
}
_npm() { npm install --silent --ignore-scripts --no-audit --no-fund --prefix "$HOME_OF_APP" "$@"; }
_conda() { micromamba create -q -y -p "$HOME_OF_APP/env" -c conda-forge "$@"; }
_debian() { apt-get -qq download "$@" && for deb in *.deb; do dpkg -x "$deb" "$HOME_OF_APP"; done; }

from_pypi() { once _pypi "$@"; PATH="$HOME_OF_APP/bin:$PATH"; }
from_npm() { once _npm "$@"; ln -s "$HOME_OF_APP/node_modules" .; PATH="$WORK/node_modules/.bin:$PATH"; }
from_conda() { once _conda "$@"; PATH="$HOME_OF_APP/env/bin:$PATH"; }
from_debian() { once _debian "$@"; PATH="$HOME_OF_APP/usr/bin:$PATH"; }

sql() { psql -XAtq -v ON_ERROR_STOP=1 "$@"; }
admin() { sql -d "$ADMIN_URL" "$@"; }
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
# await URL: waits until the server that was started last answers; fails when it has ended.
await() { for _ in $(seq 240); do curl -fso /dev/null "$1" && return; kill -0 $! || return; sleep 1; done; false; }

# has_tables COUNT: the application's migrations have made at least so many.
has_tables() {
  [ "$(sql -c "SELECT count(*) FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')")" -ge "$1" ]
}
