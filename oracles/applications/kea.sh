#!/bin/bash
# ISC Kea: its schema, DHCP clients that get and release leases, a reservation, commands, a restart, a dump and an upload.
. "$(dirname "$0")/more.bash"
from_apt kea-admin jq
from_debian kea-dhcp4-server kea-dhcp6-server
export KEA_PIDFILE_DIR=$WORK KEA_LOCKFILE_DIR=$WORK PATH=$HOME_OF_APP/usr/sbin:$PATH:/usr/sbin
manage() { kea-admin "$1" pgsql -h "$PGHOST" -P "$PGPORT" -u "$PGUSER" -p none -n "$PGDATABASE" "${@:2}"; }
manage db-init
has_tables 50
manage db-upgrade
same 13.0 "$(manage db-version)"
# The free edition has no command for reservations: its users insert them.
sql -c "INSERT INTO hosts (dhcp_identifier, dhcp_identifier_type, dhcp4_subnet_id, ipv4_address, hostname)
  VALUES (decode('020000000063', 'hex'), (SELECT type FROM host_identifier_type WHERE name = 'hw-address'), 1,
          (SELECT '192.0.2.200'::inet - '0.0.0.0'::inet), 'printer')"

server_port=$(free_port) client_port=$(free_port)
hooks=$(dirname /usr/lib/*/kea/hooks/libdhcp_lease_cmds.so)
database="{\"type\": \"postgresql\", \"host\": \"$1\", \"port\": $2, \"user\": \"$3\", \"password\": \"none\", \"name\": \"$4\"}"
# configure VERSION SETTINGS
configure() {
  cat >"$1.json" <<JSON
{"Dhcp$1": {$2, "lease-database": $database, "hosts-database": $database,
  "control-socket": {"socket-type": "unix", "socket-name": "$WORK/$1.socket"},
  "expired-leases-processing": {"reclaim-timer-wait-time": 0, "flush-reclaimed-timer-wait-time": 0},
  "hooks-libraries": [{"library": "$hooks/libdhcp_lease_cmds.so"}, {"library": "$hooks/libdhcp_stat_cmds.so"}]}}
JSON
}
configure 4 '"interfaces-config": {"interfaces": ["lo/127.0.0.1"], "dhcp-socket-type": "udp"},
  "subnet4": [{"id": 1, "subnet": "192.0.2.0/24", "pools": [{"pool": "192.0.2.10 - 192.0.2.99"}], "relay": {"ip-addresses": ["127.0.0.1"]}}]'
configure 6 '"server-id": {"type": "EN", "persist": false},
  "subnet6": [{"id": 1, "subnet": "2001:db8::/64", "pools": [{"pool": "2001:db8::/112"}]}]'
cat >control.py <<'PY'
import json, socket, sys
version, command, *arguments = sys.argv[1:]
server = socket.socket(socket.AF_UNIX)
server.connect(f"{version}.socket")
server.sendall(json.dumps({"command": command} | {"arguments": json.loads(text) for text in arguments}).encode())
answer = json.load(server.makefile())
assert answer["result"] in (0, 3), answer  # 3: nothing was found
print(json.dumps(answer.get("arguments")))
PY
cat >client.py <<'PY'
"""A client behind a relay: client.py SERVER_PORT OWN_PORT get|release NUMBER. Prints its address."""
import os, socket, sys
server_port, own_port, action, number = sys.argv[1:]
relay = socket.socket(type=socket.SOCK_DGRAM)
relay.bind(("127.0.0.1", int(own_port)))
relay.settimeout(60)
local, nobody = socket.inet_aton("127.0.0.1"), bytes(4)
def send(kind, address=nobody, options=b""):
    hardware, name = bytes([2, 0, 0, 0, 0, int(number)]), f"host-{number}".encode()
    header = bytes([1, 1, 6, 1]) + os.urandom(4) + bytes(4) + address + bytes(8) + local + hardware.ljust(208, b"\0")
    relay.sendto(header + bytes([99, 130, 83, 99, 53, 1, kind, 12, len(name)]) + name + options + b"\xff", ("127.0.0.1", int(server_port)))
send(1)
offered = relay.recv(1500)[16:20]
send(3, options=b"\x32\x04" + offered + b"\x36\x04" + local)
assert relay.recv(1500)[16:20] == offered
if action == "release":
    send(7, offered, b"\x36\x04" + local)
print(socket.inet_ntoa(offered))
PY
ask() { python3 control.py "$@"; }
client() { python3 client.py "$server_port" "$client_port" "$@"; }
start() {
  "kea-dhcp$1" -c "$1.json" -p "$server_port" -P "$client_port" &
  server=$!
  until [ -S "$1.socket" ]; do kill -0 $server; sleep 0.2; done
  ask "$1" status-get >/dev/null
}
stop() { ask "$1" shutdown >/dev/null; wait $server; }
assigned() { ask "$1" "stat-lease$1-get" | jq '.["result-set"].rows[0][3]'; }

start 4
for number in $(seq 10 29); do same "192.0.2.$number" "$(client get "$number")"; done
same 192.0.2.200 "$(client get 99)"
same 192.0.2.12 "$(client release 12)"
same 192.0.2.11 "$(client get 11)"
same 20 "$(assigned 4)"
same 192.0.2.15 "$(ask 4 lease4-get-by-hostname '{"hostname": "HOST-15"}' | jq -r '.leases[]["ip-address"]')"
same host-16 "$(ask 4 lease4-get-by-hw-address '{"hw-address": "02:00:00:00:00:10"}' | jq -r '.leases[].hostname')"
same 192.0.2.16 "$(ask 4 lease4-get-page '{"from": "192.0.2.11", "limit": 4}' | jq -r '.leases[-1]["ip-address"]')"
ask 4 lease4-add '{"ip-address": "192.0.2.50", "hw-address": "02:00:00:00:01:00", "user-context": {"room": 7}}'
ask 4 lease4-update '{"ip-address": "192.0.2.20", "hw-address": "02:00:00:00:00:14", "valid-lft": 60, "expire": 1700000000}'
ask 4 lease4-del '{"ip-address": "192.0.2.21"}'
ask 4 leases-reclaim '{"remove": true}'
same 19 "$(assigned 4)"
stop 4

manage lease-dump -4 -o leases4.csv -y
same 20 "$(wc -l <leases4.csv)"
grep '^192.0.2.200,02:00:00:00:00:63,.*printer' leases4.csv
{ head -1 leases4.csv; sed -n 's/^192.0.2.50,02:00:00:00:01:00/192.0.2.51,02:00:00:00:01:01/p' leases4.csv; } >more.csv
manage lease-upload -4 -i more.csv -y
manage stats-recount
start 4
same 192.0.2.13 "$(client get 13)"
same 7 "$(ask 4 lease4-get '{"ip-address": "192.0.2.51"}' | jq '.["user-context"].room')"
same 20 "$(assigned 4)"
stop 4

start 6
for number in 1 2 3; do ask 6 lease6-add "{\"ip-address\": \"2001:db8::$number\", \"duid\": \"00:03:00:01:0$number\", \"iaid\": $number}"; done
ask 6 lease6-update '{"ip-address": "2001:db8::2", "duid": "00:03:00:01:02", "iaid": 2, "hostname": "laptop"}'
ask 6 lease6-del '{"ip-address": "2001:db8::3"}'
same laptop "$(ask 6 lease6-get-by-duid '{"duid": "00:03:00:01:02"}' | jq -r '.leases[].hostname')"
same 2 "$(assigned 6)"
stop 6
manage lease-dump -6 -o leases6.csv -y
grep '^2001:db8::2,00:03:00:01:02,.*laptop' leases6.csv
