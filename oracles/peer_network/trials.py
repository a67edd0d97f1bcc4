"""The trials. Each gets a new `World`, and may return figures to print."""

import os
import secrets
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path

import psycopg

from testbed.server import LocalCluster, NotReady, Process

from . import handshakes
from .network import Machine, Switch
from .world import NOTES, PRIVATE, PUBLIC, RELAY, Notes, exchange, expect, until

ROOT = Path(__file__).resolve().parents[2]
PORT = 7654
# How long a trial watches for something that must not happen. It is longer than the pause between two pulls that fail.
WATCH_S = 7
# The first test vector of RFC 8032.
PRIVATE_KEY = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60"
PUBLIC_KEY = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"


def silence(world):
    """A node sends no packet unless a setting and a peer ask for it."""
    machines = [world.internet.attach() for _ in range(2)]
    captures = [world.capture(machine) for machine in machines]
    plain, listening = world.node(machines[0]), world.node(machines[1], "--peer-port", str(PORT))
    plain.add_peer(listening, f"{machines[1].address}:{PORT}")
    listening.add_peer(plain)
    plain.wait_for_error("55000")
    listening.wait_for_error("no address is known")
    time.sleep(WATCH_S)
    expect(not any(capture.packets for capture in captures), [capture.packets[:3] for capture in captures])
    try:
        world.node(machines[1], "--peer-port", str(PORT))
        expect(False, "two nodes have one port")
    except NotReady as error:
        expect("--peer-port" in str(error), error)


def hole_punching(world):
    """Nodes behind two NATs connect directly, contact nobody else, and use the relay once UDP is blocked."""
    routers = [world.router(), world.router()]
    machines = [router.attach() for router in routers]
    capture = world.capture(machines[0])
    a, b = world.pair(machines, "--peer-relay", world.relay())
    exchange(a, b, "direct")

    at_relay, started = world.capture(world.internet, "lan"), time.monotonic()
    rows = world.args.rows
    a.sql("INSERT INTO notes SELECT -n, repeat(md5(n::text), 4) FROM generate_series(1, %s::int) n", [rows])
    until("the rows arrive", lambda: b.has(-rows))
    seconds = time.monotonic() - started
    digest = "SELECT count(*), md5(string_agg(body, '' ORDER BY id)) FROM notes"
    expect(a.sql(digest) == b.sql(digest), "the tables differ")
    relayed = sum(len(packet.payload) for packet in at_relay.packets if packet.protocol == socket.IPPROTO_TCP)
    expect(relayed < rows * 128 / 2, f"{relayed} bytes have gone through the relay")
    # Hole punching also probes the address that the peer has in its own network.
    others = capture.destinations(machines[0]) - {PUBLIC, routers[1].address, machines[1].address}
    expect(not others, f"it has contacted {others}")

    routers[0].block_udp()
    started = time.monotonic()
    exchange(a, b, "relay")
    return (
        f"{rows} rows in {seconds:.1f} s, {relayed} bytes at the relay; fallback in {time.monotonic() - started:.1f} s"
    )


def relay_without_udp(world):
    """Without UDP from the start, only TCP to port 443 is needed. The relay can be that of the peer alone."""
    routers, relay = [world.router(), world.router()], RELAY
    for router in routers:
        router.nft("add rule ip router forward oifname up0 tcp dport != 443 drop")
        router.block_udp()
    a, b = world.node(routers[0].attach(), "--peer-relay", relay), world.node(routers[1].attach(), "--peer-port", "0")
    until("the log names the missing relay", lambda: "no relay can be reached" in a.output())
    world.relay([a.key(), b.key()])
    b.add_peer(a, relay)
    a.add_peer(b)
    exchange(a, b, "relay")


def fixed_address(world):
    """A node behind a NAT names the host of its peer, which names only the key."""
    a = world.node(world.internet.attach(), "--peer-port", str(PORT))
    b = world.node(world.router().attach(), "--peer-port", "0")
    b.add_peer(a, f"missing.example.com:1, office.example.com:{PORT}")
    a.add_peer(b)
    exchange(a, b, "direct")
    # More than the window of QUIC's flow control, against the direction in which the connection was made.
    b.sql("INSERT INTO notes SELECT -n, repeat(md5(n::text), 32768) FROM generate_series(1, 10) n")
    until("a reply of 10 MB arrives", lambda: a.has(-10))


def ciphertext(world):
    """The relay carries no byte of a value, a table's name or a column's name."""
    routers, capture = [world.router(), world.router()], world.capture(world.internet, "lan")
    for router in routers:
        router.block_udp()
    a, b = world.pair([router.attach() for router in routers], "--peer-relay", world.plain_relay())
    marker = secrets.token_hex(8)
    a.send(b, marker * 10_000)
    exchange(a, b, "relay")
    capture.close()
    # WebSocket masks what clients send, but not what the relay sends.
    sent = b"".join(packet.payload for packet in capture.packets if packet.source == PUBLIC)
    expect(len(sent) > 160_000 and bytes.fromhex(a.key()) in sent, "the capture does not show what the relay sends")
    seen = b"".join(packet.payload for packet in capture.packets)
    for text in (marker, marker.encode().hex(), '"notes"', '"body"'):
        expect(text.encode() not in seen, f"the relay has seen {text}")
    return f"{len(seen)} bytes"


def strangers(world):
    """An unknown key, a disabled peer and a dropped peer get nothing, directly and through a relay."""
    relay = world.relay()
    owner = world.node(world.internet.attach(), "--peer-port", str(PORT), "--peer-relay", relay)
    # A stranger that learned of this address would probe it.
    owner.machine.run("ip addr add 172.30.0.7/24 dev up0")
    for address in (f"{owner.machine.address}:{PORT}", relay):
        other = world.node(world.internet.attach(), "--peer-port", "0")
        capture, note = world.capture(other.machine), owner.write()
        other.add_peer(owner, address)
        other.wait_for_error("28000")
        time.sleep(2)
        expect(not other.sql("SELECT id FROM notes"), "an unknown key has got rows")
        expect(len(capture.destinations(other.machine)) == 1, f"it has learned {capture.destinations(other.machine)}")
        owner.add_peer(other)
        until("a new peer gets the rows", lambda: other.has(note))
        until("a peer learns the addresses", lambda: "172.30.0.7" in capture.destinations(other.machine))
        for statement in ("ALTER PEER other DISABLE", "DROP PEER other"):
            owner.sql("ALTER PEER other ENABLE")
            owner.send(other)
            until("the error is gone", lambda: other.status()[1] is None)
            owner.sql(statement)
            note = owner.write()
            other.wait_for_error("28000")
            time.sleep(2)
            expect(not other.has(note), f"it has got a row after {statement}")
        other.kill()


def flood(world):
    """Garbage and unfinished handshakes take few places, and a peer still gets in."""
    owner, peer = (world.node(world.internet.attach(), "--peer-port", str(PORT)) for _ in range(2))
    target, capture = (owner.machine.address, PORT), world.capture(peer.machine)
    peer.add_peer(owner, f"{target[0]}:{PORT}")
    peer.wait_for_error("28000")
    first = next(packet.payload for packet in capture.packets if packet.destination == target[0])
    attacker = world.internet.attach()
    with attacker.entered():
        sender = world.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    answers, length = world.capture(attacker), len(handshakes.connection_ids(first)[0])
    started = time.monotonic()
    for _ in range(1000):
        sender.sendto(handshakes.with_destination(first, os.urandom(length)), target)
        sender.sendto(os.urandom(secrets.randbelow(1400)), target)
        time.sleep(0.002)
    owner.add_peer(peer)
    owner.send(peer)
    packets = [packet.payload for packet in answers.packets if packet.source == target[0]]
    begun = {handshakes.connection_ids(one)[1] for one in packets if handshakes.kind(one) == handshakes.INITIAL}
    retries = sum(handshakes.kind(one) == handshakes.RETRY for one in packets)
    # An address that is not proved has four places, each for at most ten seconds.
    expect(0 < len(begun) <= 4 * (2 + (time.monotonic() - started) // 10) and retries, (len(begun), retries))
    return f"{len(begun)} of 1000 handshakes begun, {retries} asked to prove their address"


def lan(world):
    """Nodes find each other with mDNS, also if one has started without a network."""
    switch, late = Switch("192.168.7"), Machine()
    a, b = world.pair([switch.attach(), late], "--peer-lookup", "lan")
    switch.attach(late)
    exchange(a, b, "direct")
    # The node comes back on another port, while its peer still has the old connection.
    time.sleep(4)
    started = time.monotonic()
    b.restart()
    exchange(a, b, "direct")
    return f"in sync {time.monotonic() - started:.1f} s after kill -9"


def dht(world):
    """Nodes with different relays find each other in the DHT. A private relay from there needs --outbound-allow."""
    table, relay, inside = world.dht(), world.relay(), world.plain_relay(PRIVATE)
    machine = world.router().attach()
    capture, options = world.capture(machine), ["--peer-lookup", "dht", "--peer-relay"]
    a = world.node(machine, *options, relay)
    others = [
        world.node(world.router().attach(), *options, url)
        for url in (inside, inside.replace(PRIVATE, "inside.example.com"))
    ]
    stored = lambda: b"".join(item[b"v"] for item in list(table.items.values()))
    until("the relays are published", lambda: all(text in stored() for text in (b"//relay.", b"//10.9.", b"//inside.")))
    expect(b"192.168." not in stored(), "a private address is published")
    notes = [other.write() for other in others]
    for number, other in enumerate(others):
        a.add_peer(other, name=f"other{number}")
    until("both pulls fail", lambda: all(a.status(f"other{number}")[1] for number in range(2)))
    expect(PRIVATE not in capture.destinations(machine), "a private address from the DHT was contacted")

    a.options += ["--outbound-allow", PRIVATE]
    a.restart()
    for other in others:
        other.add_peer(a)
    until(lambda: f"the notes arrive: {a.status('other0')}, {a.status('other1')}", lambda: all(map(a.has, notes)))
    for other in others:
        a.send(other)


def copies(world):
    """The key survives kill -9, encryption and a restore. A restored copy and a fork stay off the network."""
    relay, machines = world.relay(), [world.router().attach() for _ in range(3)]
    folder = world.enter_context(Process()).folder
    Path(folder, "master").write_text(secrets.token_hex(32))
    Path(folder, "private").write_text(PRIVATE_KEY + "\n")
    encrypted = ["--key-file", f"{folder}/master"]
    a, b = world.pair(machines[:2], "--peer-relay", relay, "--fork-ports", "7000-7001", *encrypted)
    key = a.key()
    a.restart()
    expect(a.key() == key != b.key(), "the key has changed")
    exchange(a, b, "direct")

    a.sql(f"BACKUP TO '{folder}/backup'")
    restore = [world.args.ndb, "restore", f"{folder}/backup", "--data-dir", f"{folder}/copy", *encrypted]
    subprocess.run(restore, check=True, stdout=subprocess.DEVNULL)
    a.sql("CREATE FORK trial")
    a.stop()
    capture = world.capture(machines[2])
    options = ["--peer-relay", relay, "--peer-lookup", "lan", *encrypted]
    copy = world.node(machines[2], *options, data_dir=f"{folder}/copy")
    fork = world.node(machines[2], *options, data_dir=f"{a.data_dir}/forks/trial")
    fork.sql("RESUME JOBS")
    fork.wait_for_error("42501")
    time.sleep(WATCH_S)
    expect(copy.key() == key and not capture.packets, f"a copy has sent {capture.packets[:3]}")
    copy.sql("RESUME JOBS")
    exchange(copy, b, "direct")

    copy.stop()
    copy.options += ["--peer-key-file", f"{folder}/private"]
    copy.start()
    expect(copy.key() == PUBLIC_KEY, "the key file is not used")
    copy.wait_for_error("28000")
    b.sql(f"ALTER PEER other KEY '{PUBLIC_KEY}'")
    exchange(copy, b, "direct")


class Cluster(Notes, LocalCluster):
    def __init__(self, world, machine, options):
        self.machine = machine
        with machine.entered():
            super().__init__(world.args.ndb, 3, ["--memory", world.args.memory, *options])

    def url(self):
        return f"postgres://nodedb@{self.nodes[0]['pg']}/nodedb"

    def try_key(self):
        try:
            return self.key()
        except psycopg.OperationalError:
            return None


def cluster(world):
    """A cluster is one peer, whose key and sync survive the loss of its leader."""
    options = ["--peer-relay", world.plain_relay()]
    one = world.node(world.internet.attach(), *options)
    three = world.enter_context(Cluster(world, world.internet.attach(), options))
    key = until("the cluster has a leader", three.try_key)
    three.sql(NOTES)
    three.add_peer(one)
    one.add_peer(three)
    exchange(one, three, "direct")
    has_thread = lambda node: "ndb-peers" in subprocess.check_output(["ps", "-Lo", "comm", node["pid"]], text=True)
    [leader] = filter(has_thread, three.nodes)
    os.kill(int(leader["pid"]), signal.SIGKILL)
    three.nodes.remove(leader)
    started = time.monotonic()
    expect(until("the cluster has a new leader", three.try_key) == key, "the key has changed")
    exchange(one, three, "direct")
    return f"in sync {time.monotonic() - started:.1f} s after the kill"


class Program(Process):
    """examples/peer-notes on a machine."""

    name = "the example"

    def __init__(self, world, machine):
        super().__init__()
        self.machine, self.environment = machine, {"NODEDB_LIBRARY": world.args.library}
        shutil.copy(ROOT / "examples/peer-notes/notes.mjs", self.folder)
        os.makedirs(f"{self.folder}/node_modules/@nodedb")
        os.symlink(ROOT / "bindings/node", f"{self.folder}/node_modules/@nodedb/node")
        self.start()

    def start(self):
        with self.machine.entered():
            command = ["node", f"{self.folder}/notes.mjs", self.data_dir]
            self.launch(command, self.environment, stdin=subprocess.PIPE, text=True, bufsize=1)
        self.key = self.wait_for("key ").split()[1]

    def enter(self, line):
        print(line, file=self.process.stdin)

    def wait_for(self, start):
        lines = lambda: (line for line in self.output().splitlines() if line.startswith(start))
        return self.wait_until(lambda: next(lines(), None), 0.05)


def example(world):
    """Two Node.js programs with embedded nodes share notes, with live queries and search, and no server."""
    switch = Switch("192.168.7")
    a, b = (world.enter_context(Program(world, switch.attach())) for _ in range(2))
    a.enter("add buy green tea")
    a.enter(f"peer desk {b.key}")
    b.enter(f"peer laptop {a.key}")
    b.wait_for("+ buy green tea")
    b.enter("add teas from Assam")
    b.enter("add call the plumber")
    a.wait_for("+ call the plumber")
    a.enter("search tea")
    found = a.wait_for("found ")
    expect("green tea" in found and "Assam" in found and "plumber" not in found, found)
    a.enter("peers")
    a.wait_for("desk: direct")

    b.process.stdin.close()
    expect(b.process.wait(60) == 0, b.tail())
    a.enter("add written while the desk was off")
    a.wait_for("+ written while")
    b.start()
    b.wait_for("+ written while")
    b.enter("remove call the plumber")
    a.wait_for("- call the plumber")


TRIALS = [
    silence,
    hole_punching,
    relay_without_udp,
    fixed_address,
    ciphertext,
    strangers,
    flood,
    lan,
    dht,
    copies,
    cluster,
    example,
]
