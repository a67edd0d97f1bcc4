"""Runs random commands on a server and on Redis, and compares every answer.

    python -m protocols.redis_commands --ndb PATH [--commands 20000] [--seed 1] [--redis redis-server] [--cores 2]

Both get the same commands, some alone, some in pipelines, some between MULTI and EXEC or in a script, over RESP2 or RESP3. Answers
without an order are sorted, and times may differ a little. Stories with subscribers and blocked clients follow, and a
comparison of the two tables of commands. Prints each difference with the last commands on the same keys,
and ends with status 1 when there was one. The last line says "commands: N passed N failed".
"""

import argparse
import contextlib
import http.client
import os
import random
import shutil
import socket
import sys
import time

from testbed.server import Redis, Server

from .redis_stories import scans, transactions

UNORDERED = {"SMEMBERS", "SINTER", "SUNION", "SDIFF", "HKEYS", "HVALS", "KEYS"}
SHOWN = 12
# Fields of XINFO that are times, or that describe how Redis stores a stream.
UNCOMPARED = {b"idle", b"seen-time", b"radix-tree-keys", b"radix-tree-nodes"}
# The commands of Redis that are left out. They administer Redis.
LEFT_OUT = set(
    """asking bgrewriteaof bgsave debug failover latency lolwut migrate module monitor pfdebug pfselftest psync
    replconf replicaof restore-asking save shutdown slaveof slowlog swapdb sync""".split()
)
# Words of commands whose effects are random, or whose events differ as the guide says.
UNNOTIFIED = {"SPOP", "XREADGROUP", "XCLAIM", "XAUTOCLAIM", "DELCONSUMER", "FAIL"}
# Runs its arguments as a command, in the protocol of its first argument.
RELAY = "redis.setresp(tonumber(ARGV[1])) return redis.pcall(unpack(ARGV, 2))"


class Error(str):
    """An error that a server has answered."""


class Connection:
    """Speaks RESP. Maps and sets come as sorted lists of what they hold."""

    def __init__(self, port, version):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")
        if version == 3:
            self.ask([["HELLO", "3"]])

    def send(self, commands):
        sent = b"".join(
            b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in map(encoded, words))
            for words in commands
        )
        self.socket.sendall(sent)

    def ask(self, commands):
        self.send(commands)
        return [self.read() for _ in commands]

    def read(self):
        line = self.file.readline()
        if not line:
            return Error("the connection has ended")
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest.decode()
        if kind == b"-":
            return Error(rest.decode())
        if kind == b":":
            return int(rest)
        if kind == b",":
            return float(rest)
        if kind in b"#(":
            return kind + rest
        if kind == b"_":
            return None
        if kind in b"$=":
            if rest == b"-1":
                return None
            return self.file.read(int(rest) + 2)[:-2]
        if kind in b"*~%>":
            if rest == b"-1":
                return None
            if kind == b"%":
                return sorted(([self.read(), self.read()] for _ in range(int(rest))), key=repr)
            items = [self.read() for _ in range(int(rest))]
            return sorted(items, key=repr) if kind == b"~" else [">", *items] if kind == b">" else items
        raise ValueError(line)


def encoded(word):
    return word if isinstance(word, bytes) else str(word).encode()


# ---- random commands ----------------------------------------------------------------------------


class Commands:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.clock = 1

    def key(self):
        # Most commands meet a value of their kind.
        return self.random.choice(["s", "s", "h", "l", "t", "z", "x"]) + str(self.random.randrange(3))

    def of(self, kind):
        return kind + str(self.random.randrange(3)) if self.random.random() < 0.93 else self.key()

    def value(self):
        return self.random.choice(
            [
                "",
                "a",
                "b",
                "abc",
                "10",
                "-3",
                "3.5",
                "0",
                "9223372036854775807",
                "x" * 300,
                b"\x00\xff\r\n",
                "1e3",
                " 1",
            ]
        )

    def member(self):
        return self.random.choice(["a", "b", "c", "d", "e", "f", "", "y" * 400, b"\xfe\x00"])

    def number(self):
        return self.random.choice([0, 1, 2, 3, -1, -2, -3, 5, 100, -100, 2, 1, "x", "1.5"])

    def score(self):
        return self.random.choice([0, 1, 2, 3, -1, 1.5, 2.25, "inf", "-inf", "(1", "(2", 1e10, "x", 0.5])

    def bound(self):
        return self.random.choice(["-", "+", "[a", "(a", "[c", "(c", "[", "(", "a"])

    def several(self, make, most=3):
        return [make() for _ in range(self.random.randint(1, most))]

    def pairs(self, a, b):
        return [word for _ in range(self.random.randint(1, 3)) for word in (a(), b())]

    def maybe(self, *words):
        return list(words) if self.random.random() < 0.3 else []

    def expiry(self):
        return self.random.choice(
            [
                [],
                [],
                [],
                ["EX", 100],
                ["PX", 100000],
                ["KEEPTTL"],
                ["EX", 0],
                ["EX", "x"],
                ["EXAT", 4102444800],
                ["EX"],
            ]
        )

    def draw(self):
        r = self.random
        of, value, member, number, score = self.of, self.value, self.member, self.number, self.score
        name = r.choice([n for n in dir(self) if n.startswith("on_")])
        return getattr(self, name)(r, of, value, member, number, score)

    def on_strings(self, r, of, value, member, number, score):
        k = of("s")
        return r.choice(
            [
                lambda: ["GET", k],
                lambda: ["SET", k, value(), *self.expiry(), *self.maybe(r.choice(["NX", "XX"])), *self.maybe("GET")],
                lambda: ["SETNX", k, value()],
                lambda: ["SETEX", k, r.choice([100, 0, "x"]), value()],
                lambda: ["PSETEX", k, 100000, value()],
                lambda: ["GETSET", k, value()],
                lambda: ["GETDEL", k],
                lambda: ["GETEX", k, *r.choice([[], ["PERSIST"], ["EX", 100], ["EX", 0], ["XX"]])],
                lambda: ["APPEND", k, value()],
                lambda: ["STRLEN", k],
                lambda: [r.choice(["INCR", "DECR"]), k],
                lambda: [r.choice(["INCRBY", "DECRBY"]), k, number()],
                lambda: ["INCRBYFLOAT", k, r.choice(["0.1", "1", "-2.5", "3.0e3", "x", "inf"])],
                lambda: [r.choice(["GETRANGE", "SUBSTR"]), k, number(), number()],
                lambda: ["SETRANGE", k, r.choice([0, 1, 5, 20, -1]), value()],
                lambda: ["SETBIT", k, r.choice([0, 7, 8, 100, -1]), r.choice([0, 1, 2])],
                lambda: ["GETBIT", k, r.choice([0, 7, 8, 100, -1])],
            ]
        )()

    def on_keys(self, r, of, value, member, number, score):
        k = self.key()
        return r.choice(
            [
                lambda: [r.choice(["DEL", "UNLINK", "EXISTS", "TOUCH"]), *self.several(self.key)],
                lambda: ["TYPE", k],
                lambda: ["MGET", *self.several(self.key)],
                lambda: ["MSET", *self.pairs(lambda: of("s"), value)],
                lambda: ["MSET", k],
                lambda: [
                    r.choice(["EXPIRE", "PEXPIRE"]),
                    k,
                    r.choice([200000, 300000, 0, -1, "x"]),
                    *self.maybe(r.choice(["NX", "XX", "GT", "LT", "no"])),
                ],
                lambda: ["EXPIREAT", k, r.choice([4102444800, 4102444801, 1])],
                lambda: [r.choice(["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"]), k],
                lambda: ["PERSIST", k],
                lambda: ["DBSIZE"],
                lambda: ["KEYS", r.choice(["*", "s*", "?1", "[hl]*", "x"])],
                lambda: [r.choice(["nothing", "GET", "SET", "ECHO"]), *self.maybe("a", "b", "c")],
            ]
        )()

    def on_hashes(self, r, of, value, member, number, score):
        k = of("h")
        return r.choice(
            [
                lambda: [r.choice(["HSET", "HSET", "HMSET"]), k, *self.pairs(member, value)],
                lambda: ["HSET", k, member()],
                lambda: ["HSETNX", k, member(), value()],
                lambda: [r.choice(["HGET", "HEXISTS", "HSTRLEN"]), k, member()],
                lambda: ["HMGET", k, *self.several(member)],
                lambda: ["HDEL", k, *self.several(member)],
                lambda: [r.choice(["HLEN", "HGETALL", "HKEYS", "HVALS"]), k],
                lambda: ["HINCRBY", k, member(), number()],
                lambda: ["HINCRBYFLOAT", k, member(), r.choice(["0.5", "2", "x"])],
            ]
        )()

    def on_lists(self, r, of, value, member, number, score):
        k = of("l")
        return r.choice(
            [
                lambda: [r.choice(["LPUSH", "RPUSH", "LPUSHX", "RPUSHX"]), k, *self.several(member)],
                lambda: [r.choice(["LPOP", "RPOP"]), k, *self.maybe(r.choice([0, 1, 2, 5, -1]))],
                lambda: ["LLEN", k],
                lambda: ["LINDEX", k, number()],
                lambda: ["LRANGE", k, number(), number()],
                lambda: ["LTRIM", k, r.choice([0, 0, 1, -5]), r.choice([-1, -1, 3, 5, -2])],
                lambda: ["LSET", k, number(), value()],
                lambda: ["LREM", k, r.choice([0, 1, -1, 2]), member()],
                lambda: [
                    "LPOS",
                    k,
                    member(),
                    *(w for o in ("RANK", "COUNT", "MAXLEN") for w in self.maybe(o, number())),
                ],
                lambda: ["LINSERT", k, r.choice(["BEFORE", "AFTER", "x"]), member(), value()],
            ]
        )()

    def on_sets(self, r, of, value, member, number, score):
        k = of("t")
        return r.choice(
            [
                lambda: ["SADD", k, *self.several(member)],
                lambda: ["SREM", k, *self.several(member)],
                lambda: ["SISMEMBER", k, member()],
                lambda: ["SMISMEMBER", k, *self.several(member)],
                lambda: [r.choice(["SCARD", "SMEMBERS"]), k],
            ]
        )()

    def on_sorted_sets(self, r, of, value, member, number, score):
        k = of("z")
        options = self.maybe(r.choice(["NX", "XX", "GT", "LT", "CH", "INCR"]))
        limits = self.maybe("LIMIT", r.choice([0, 1, 2]), r.choice([1, 2, -1]))
        scores = self.maybe("WITHSCORES")
        return r.choice(
            [
                lambda: ["ZADD", k, *options, *self.pairs(score, member)],
                lambda: ["ZINCRBY", k, score(), member()],
                lambda: ["ZREM", k, *self.several(member)],
                lambda: [r.choice(["ZSCORE", "ZRANK", "ZREVRANK"]), k, member()],
                lambda: ["ZMSCORE", k, *self.several(member)],
                lambda: ["ZCARD", k],
                lambda: [r.choice(["ZRANGE", "ZREVRANGE"]), k, number(), number(), *scores],
                lambda: [r.choice(["ZRANGEBYSCORE", "ZREVRANGEBYSCORE"]), k, score(), score(), *scores, *limits],
                lambda: ["ZRANGE", k, score(), score(), "BYSCORE", *self.maybe("REV"), *limits, *scores],
                lambda: ["ZCOUNT", k, score(), score()],
                lambda: [r.choice(["ZPOPMIN", "ZPOPMAX"]), k, *self.maybe(r.choice([0, 1, 2, -1]))],
                lambda: ["ZREMRANGEBYRANK", k, number(), number()],
                lambda: ["ZREMRANGEBYSCORE", k, score(), score()],
            ]
        )()

    def on_moves(self, r, of, value, member, number, score):
        lists, sets = self.several(lambda: of("l")), self.several(lambda: of("z"))
        side, end = lambda: r.choice(["LEFT", "RIGHT"] * 5 + ["x"]), r.choice(["MIN", "MAX"] * 5 + ["x"])
        timeout, count = r.choice(["0.001"] * 2 + ["-1", "x"]), self.maybe("COUNT", number())
        return r.choice(
            [
                lambda: [r.choice(["BLPOP", "BRPOP"]), *lists, timeout],
                lambda: [r.choice(["BZPOPMIN", "BZPOPMAX"]), *sets, timeout],
                lambda: ["LMOVE", of("l"), of("l"), side(), side()],
                lambda: ["BLMOVE", of("l"), of("l"), side(), side(), timeout],
                lambda: ["BRPOPLPUSH", of("l"), of("l"), timeout],
                lambda: [
                    *r.choice([["LMPOP"], ["BLMPOP", timeout]]),
                    r.choice([len(lists)] * 5 + [0, 9]),
                    *lists,
                    side(),
                    *count,
                ],
                lambda: [*r.choice([["ZMPOP"], ["BZMPOP", timeout]]), len(sets), *sets, end, *count],
                lambda: ["RPUSH", of("l"), *self.several(member)],
            ]
        )()

    def entry_id(self, *others):
        ms = max(0, self.clock - self.random.choice([0, 0, 1, 2, 5, 20, 100]))
        return self.random.choice([ms, ms, f"{ms}-0", f"{ms}-1", f"{ms}-2", 0, *others, *self.maybe("x", "1-", "-1")])

    def on_streams(self, r, of, value, member, number, score):
        k, entry = of("x"), self.entry_id
        self.clock += r.random() < 0.3
        bound = lambda end: r.choice([end, end, entry("-", "+"), f"({entry()}"])
        trim = r.choice(
            [
                ["MAXLEN", r.choice([0, 3, 50, 90, 90, -1, "x"])],
                ["MAXLEN", "=", 80],
                ["MINID", entry()],
                ["MAXLEN", "~", 1000],
                ["MAXLEN", 5, "LIMIT", 2],
                ["LIMIT", 1],
                ["MAXLEN", 1, "MINID", 1],
                ["MAXLEN"],
            ]
        )
        keys = list(dict.fromkeys(self.several(lambda: of("x"))))
        new = [*trim, f"{self.clock}-*"] if r.random() < 0.3 else [entry(*[f"{self.clock}-*"] * 8)]
        add = lambda: ["XADD", k, *self.maybe("NOMKSTREAM"), *new, *self.pairs(member, value)]
        return r.choice(
            [
                add,
                add,
                add,
                lambda: ["XRANGE", k, bound("-"), bound("+"), *self.maybe("COUNT", number())],
                lambda: ["XREVRANGE", k, bound("+"), bound("-"), *self.maybe("COUNT", number())],
                lambda: [
                    "XREAD",
                    *self.maybe("COUNT", r.choice([0, 1, 3])),
                    *self.maybe("BLOCK", r.choice([1, -1])),
                    "STREAMS",
                    *keys,
                    *(r.choice([0, "$", self.clock - 1, f"{self.clock}-0"]) for _ in keys),
                ],
                lambda: ["XLEN", k],
                lambda: ["XDEL", k, *self.several(entry)],
                lambda: ["XTRIM", k, *trim],
                lambda: [r.choice(["RENAME", "COPY"]), "x" + str(r.randrange(3)), "x" + str(r.randrange(3))],
            ]
        )()

    def on_groups(self, r, of, value, member, number, score):
        k, entry = of("x"), self.entry_id
        group, consumer = r.choice(["g", "g", "g", "h" * 300]), lambda: r.choice(["a", "b", "", "c" * 300])
        start, read = r.choice(["$", 0, 0, entry()]), self.maybe("ENTRIESREAD", r.choice([0, 2, -1, -2]))
        keys = list(dict.fromkeys(self.several(lambda: of("x"), 2)))
        # Every entry is idle for less than an hour, unless XCLAIM has said otherwise.
        idle, count = r.choice([0, 0, 0, 3600000, "x"]), self.maybe("COUNT", r.choice([0, 1, 2, 5]))
        claim = r.choice([[], [], ["JUSTID"], ["FORCE"], ["IDLE", 7200000], ["RETRYCOUNT", 7], ["LASTID", entry()]])
        deliver = lambda: [
            *["XREADGROUP", "GROUP", group, consumer(), *count, *self.maybe("NOACK"), *self.maybe("BLOCK", 1)],
            *["STREAMS", *keys, *(r.choice([">"] * 6 + [0, 0, entry("$")]) for _ in keys)],
        ]
        create = lambda: ["XGROUP", "CREATE", k, group, start, *self.maybe("MKSTREAM"), *read]
        return r.choice(
            [
                *[create, deliver, lambda: ["XADD", k, f"{self.clock}-*", member(), value()]] * 3,
                lambda: ["XGROUP", *r.choice([["SETID", k, group, start, *read], ["DESTROY", k, group]])],
                lambda: ["XGROUP", r.choice(["CREATECONSUMER", "DELCONSUMER"]), k, group, consumer()],
                lambda: ["XACK", k, group, *self.several(entry)],
                lambda: ["XPENDING", k, group],
                lambda: [
                    *["XPENDING", k, group, *self.maybe("IDLE", idle)],
                    *[entry("-", "-"), entry("+", "+"), number(), *self.maybe(consumer())],
                ],
                lambda: ["XCLAIM", k, group, consumer(), idle, *self.several(entry), *claim],
                lambda: ["XAUTOCLAIM", k, group, consumer(), idle, entry("-", "(0"), *count, *self.maybe("JUSTID")],
                lambda: ["XINFO", *r.choice([["GROUPS", k], ["CONSUMERS", k, group]])],
                lambda: ["XINFO", "STREAM", k, *self.maybe("FULL", *count)],
                lambda: ["XSETID", k, entry(), *self.maybe("ENTRIESADDED", 500), *self.maybe("MAXDELETEDID", entry())],
            ]
        )()

    def on_unions(self, r, of, value, member, number, score):
        keys = self.several(lambda: of(r.choice("zzt")))
        name = r.choice(["ZUNION", "ZINTER", "ZDIFF"])
        options = [
            *self.maybe("WEIGHTS", *(r.choice([1, 2, -1, 0.5]) for _ in keys)),
            *self.maybe("AGGREGATE", r.choice(["SUM", "MIN", "MAX", "x"])),
        ]
        limit = self.maybe("LIMIT", number())
        order = [*self.maybe("DESC"), *self.maybe("LIMIT", number(), number()), *self.maybe("GET", "#", "GET", "s*")]
        return r.choice(
            [
                lambda: [name, len(keys), *keys, *options, *self.maybe("WITHSCORES")],
                lambda: [name + "STORE", of("z"), len(keys), *keys, *options],
                lambda: [r.choice(["ZINTERCARD", "SINTERCARD"]), len(keys), *keys, *limit],
                lambda: ["ZRANGESTORE", of("z"), of("z"), *r.choice([[0, number()], [score(), score(), "BYSCORE"]])],
                lambda: [r.choice(["SINTER", "SUNION", "SDIFF"]), *self.several(lambda: of("t"))],
                lambda: ["RPUSH", "numbers", *self.several(lambda: r.choice([0, 1, 2, 1.5, -7]))],
                lambda: [r.choice(["SORT", "SORT_RO"]), r.choice(["numbers", "numbers", of("l")]), *order],
                lambda: ["SORT", "numbers", "BY", r.choice(["s*", "h*->a", "nosort"]), *order, "STORE", of("l")],
                lambda: ["MOVE", self.key(), r.choice([0, 1, 1, 99])],
                lambda: ["COPY", self.key(), "copy", "DB", 1, *self.maybe("REPLACE")],
            ]
        )()

    def on_bits(self, r, of, value, member, number, score):
        k, sketch = of("s"), lambda: "p" + str(r.randrange(3))
        ends = r.choice([[], [number()], [number(), number()], [number(), number(), r.choice(["BIT", "BYTE", "x"])]])
        field = lambda: [r.choice(["u1", "u4", "i5", "i16", "u63", "i64", "u64"]), r.choice([0, 3, 13, "#2", -1])]
        change = lambda: [r.choice(["SET", "INCRBY"]), *field(), r.choice([1, -1, 9, 300, -300, 2**63 - 1])]
        overflow = self.maybe("OVERFLOW", r.choice(["WRAP", "SAT", "FAIL"]))
        return r.choice(
            [
                lambda: ["BITCOUNT", k, *ends],
                lambda: ["BITPOS", k, r.choice([0, 1, 1, 0, 2]), *ends],
                lambda: ["BITOP", r.choice(["AND", "OR", "XOR", "NOT"]), k, *self.several(lambda: of("s"))],
                lambda: ["BITFIELD", k, *overflow, *change(), *self.maybe(*change()), "GET", *field()],
                lambda: ["BITFIELD_RO", k, *r.choice([["GET", *field()], change()])],
                lambda: ["PFADD", sketch(), *(r.randrange(10**6) for _ in range(r.choice([0, 1, 5, 5, 5, 400])))],
                lambda: ["PFCOUNT", *self.several(sketch), *self.maybe(of("h"))],
                lambda: r.choice([["PFMERGE", *self.several(sketch)], ["DEL", sketch()]]),
            ]
        )()

    def on_places(self, r, of, value, member, number, score):
        k, name = "g" + str(r.randrange(2)), lambda: r.randrange(30)
        spread = r.choice([0.01, 1, 8])
        # Some places lie on both sides of the date line.
        point = lambda: [round((r.choice([13, 180]) + r.gauss(0, spread) + 180) % 360 - 180, 5), r.gauss(52, spread)]
        size, unit = lambda: r.choice([1, 50, 300, 2000, -1]), r.choice(["km", "km", "mi", "m", "ft", "x"])
        centre = r.choice([["FROMMEMBER", name()], ["FROMLONLAT", *point()]])
        shape = r.choice([["BYRADIUS", size(), unit], ["BYBOX", size(), size(), unit]])
        options = [r.choice(["ASC", "DESC"]), *self.maybe("COUNT", r.choice([1, 2, 5]))]
        shown = [word for word in ("WITHDIST", "WITHHASH", "WITHCOORD") if r.random() < 0.3]
        return r.choice(
            [
                *[lambda: ["GEOADD", k, *self.maybe(r.choice(["NX", "XX", "CH"])), *point(), name()]] * 3,
                lambda: [r.choice(["GEOPOS", "GEOHASH"]), k, *self.several(name)],
                lambda: ["GEODIST", k, name(), name(), *self.maybe(unit)],
                lambda: ["GEOSEARCH", k, *shape, *centre, *options, *shown],
                lambda: ["GEOSEARCHSTORE", "found", k, *shape, *centre, *options],
                lambda: ["GEORADIUS", k, *point(), size(), unit, *options, *shown],
                lambda: ["GEORADIUSBYMEMBER_RO", k, name(), 300, "km", *options, *shown],
            ]
        )()

    def on_names(self, r, of, value, member, number, score):
        # Ranges of names are defined where all scores are the same. No other command writes these keys.
        k = "n" + str(r.randrange(2))
        limits = self.maybe("LIMIT", r.choice([0, 1, 2]), r.choice([1, 2, -1]))
        return r.choice(
            [
                lambda: ["ZADD", k, *self.pairs(lambda: 0, member)],
                lambda: ["ZREM", k, *self.several(member)],
                lambda: [r.choice(["ZRANGEBYLEX", "ZREVRANGEBYLEX"]), k, self.bound(), self.bound(), *limits],
                lambda: ["ZRANGE", k, self.bound(), self.bound(), "BYLEX", *self.maybe("REV"), *limits],
                lambda: ["ZLEXCOUNT", k, self.bound(), self.bound()],
                lambda: ["ZREMRANGEBYLEX", k, self.bound(), self.bound()],
            ]
        )()


# ---- comparison ---------------------------------------------------------------------------------


def relayed(command):
    """The command that a script runs for `command`, or `command` itself."""
    return command[4:] if command[:2] == ["EVAL", RELAY] else command


def without_times(answer):
    """The answer of XINFO without what differs from run to run."""
    if not isinstance(answer, list):
        return 0 if isinstance(answer, int) and answer > 10**12 else answer
    is_kept = lambda before: not isinstance(before, bytes) or before not in UNCOMPARED
    return [without_times(item) if is_kept(before) else 0 for before, item in zip([None, *answer], answer)]


def comparable(command, answer):
    """The answer, without an order where it has none."""
    name = str(command[0]).upper()
    if name in UNORDERED and isinstance(answer, list):
        return sorted(answer, key=repr)
    if name == "XINFO":
        return without_times(answer)
    if name == "XPENDING" and len(command) > 3 and isinstance(answer, list):
        return [[entry, owner, idle >= 3600000, count] for entry, owner, idle, count in answer]
    if name == "HGETALL" and isinstance(answer, list) and answer and not isinstance(answer[0], list):
        return sorted(zip(answer[::2], answer[1::2]), key=repr)
    return answer


def is_same(command, own, other):
    own, other = comparable(command, own), comparable(command, other)
    if "TTL" in str(command[0]).upper() and isinstance(own, int) and isinstance(other, int):
        near = 2 if str(command[0]).upper() == "TTL" else 2000
        return (own < 0) == (other < 0) and abs(own - other) <= near
    if "EXPIRETIME" in str(command[0]).upper() and isinstance(own, int) and isinstance(other, int):
        return (own < 0) == (other < 0) and abs(own - other) <= 2000
    return own == other and isinstance(own, Error) == isinstance(other, Error)


def is_rounded(command, own, other):
    """Whether both have the same sum, but for the digits that Redis loses: here decimal numbers are added exactly."""
    if "INCRBYFLOAT" not in str(command[0]).upper() or not isinstance(own, bytes) or not isinstance(other, bytes):
        return False
    return own != other and abs(float(own) - float(other)) <= abs(float(other)) * 1e-15


def answer_early(port, http_address):
    """Gives the first database the durability 'interval'. The first write makes its tables."""
    Connection(port, 2).ask([["DEL", "first"]])
    client = http.client.HTTPConnection(http_address)
    statement = "ALTER TABLE redis.db0 SET (durability = 'interval')"
    client.request("POST", "/v1/query", statement, {"Content-Type": "application/sql"})
    reply = client.getresponse()
    assert reply.status == 200, reply.read()


@contextlib.contextmanager
def servers(arguments):
    """The ports of both."""
    with (
        Redis(["--hz", "500"], arguments.redis) as redis,
        Server(arguments.ndb, cores=arguments.cores, options=["--resp-port", "0"]) as own,
    ):
        _, own_port = own.address("resp")
        if arguments.durability == "interval":
            answer_early(own_port, own.http)
        yield own_port, int(redis.port)
        own.stop()


def long_commands(commands):
    r = commands.random
    rank, score = lambda: r.randrange(-1100, 1100), lambda: r.randrange(5)
    start = rank()
    return [
        [r.choice(["ZRANGE", "ZREVRANGE"]), "long", start, start + r.randrange(5)],
        ["ZRANGE", "long", score(), score(), "BYSCORE", *commands.maybe("REV"), "LIMIT", r.randrange(200), 3],
        [r.choice(["ZPOPMIN", "ZPOPMAX"]), "long", r.randrange(4)],
        ["SORT", "long", "BY", "nosort", "STORE", "long"],
        ["LPOS", "long", r.randrange(0, 1100, 2), "RANK", r.choice([1, -1]), *commands.maybe("MAXLEN", 700)],
        *(["LINSERT", "long", r.choice(["BEFORE", "AFTER"]), r.randrange(0, 1100, 2), "new"] for _ in range(2)),
        ["LREM", "long", r.choice([0, 1, -1]), "new"],
        ["LRANGE", "long", 0, -1],
    ]


def drawn(commands):
    """Commands that are sent together."""
    choice = commands.random.random()
    if choice < 0.004:
        # A stream that is too long for a key operation.
        key = commands.of("x")
        return [["XADD", key, f"{commands.clock}-*", "n", n] for n in range(70)]
    if choice < 0.006:
        # A sorted set and a list that are too long for a key operation. Some members share a long beginning.
        members = [word for n in range(1100) for word in (n % 5, f"{'y' * 300 * (n % 2)}{n}")]
        return [["ZADD", "long", *members], *long_commands(commands), ["DEL", "long"]]
    if choice < 0.1:
        return [["EVAL", RELAY, 0, commands.random.choice([2, 3]), *commands.draw()]]
    if choice < 0.75:
        return [commands.draw()]
    if choice < 0.9:
        return [commands.draw() for _ in range(commands.random.randint(2, 8))]
    inner = [commands.draw() for _ in range(commands.random.randint(0, 5))]
    inner += commands.maybe(["EVAL", RELAY, 0, 2, *commands.draw()])
    watch = [["WATCH", commands.key()]] if choice < 0.93 else []
    return [*watch, ["MULTI"], *inner, [commands.random.choice(["EXEC", "EXEC", "EXEC", "DISCARD"])]]


def messages(port, version, seed, steps):
    """What a publisher and three subscribers receive in a random story."""
    r, seen = random.Random(seed), []
    publisher, *subscribers = (Connection(port, version) for _ in range(4))
    channel, pattern = lambda: r.choice(["a", "ab", "b", b"\0\r\n"]), lambda: r.choice(["*", "a*", "?", "[ab]", "a"])
    publish = lambda: [r.choice(["PUBLISH", "PUBLISH", "SPUBLISH"]), channel(), r.randrange(1000)]
    for step in range(steps):
        seen.append(
            publisher.ask(
                r.choice(
                    [
                        [publish()],
                        [["EVAL", RELAY, 0, 2, *publish()], ["PUBSUB", "SHARDNUMSUB", channel()]],
                        [["MULTI"], publish(), ["SET", "published", 1], publish(), [r.choice(["EXEC", "DISCARD"])]],
                        [["PUBSUB", "NUMSUB", channel(), channel()], ["PUBSUB", "NUMPAT"]],
                    ]
                )
            )
        )
        seen.append(sorted(publisher.ask([["PUBSUB", "CHANNELS", r.choice(["a*", "b"])]])[0]))
        # The last command is answered after all earlier messages.
        command = r.choice(
            [
                ["SUBSCRIBE", channel(), channel()],
                ["PSUBSCRIBE", pattern()],
                [r.choice(["SSUBSCRIBE", "SUNSUBSCRIBE"]), channel()],
                ["UNSUBSCRIBE", channel()],
                ["PUNSUBSCRIBE", pattern()],
                ["PING"],
                ["GET", "published"],
                ["SUBSCRIBE"],
            ]
        )
        for subscriber in subscribers:
            received = [[], []]
            for part, sent in zip(received, [[], [command] if r.random() < 0.5 else []]):
                subscriber.send([*sent, ["UNSUBSCRIBE", "end"]])
                while not isinstance(reply := subscriber.read(), list) or b"end" not in reply:
                    part.append(reply)
            # The patterns that match one message have no order.
            seen.append((step, command, sorted(received[0], key=repr), received[1]))
    for subscriber in subscribers:
        subscriber.ask([["RESET"]])
    return seen


def waits(port, version):
    """What blocked clients receive."""
    writer, seen = Connection(port, version), []

    def blocked(*commands):
        client = Connection(port, version)
        client.socket.settimeout(20)
        client.send([["PING"], *commands])
        client.read()
        # One more round trip, after which it is in the queue.
        writer.ask([["PING"]])
        time.sleep(0.01)
        return client

    gone = blocked(["BLPOP", "w", 0])
    gone.socket.shutdown(socket.SHUT_RDWR)
    clients = [blocked(["BLPOP", "v", "w", 0], ["ECHO", n]) for n in range(3)]
    writer.ask([["RPUSH", "w", "a", "b", "c", "d"]])
    seen += [[client.read(), client.read()] for client in clients] + writer.ask([["LRANGE", "w", 0, -1], ["DEL", "w"]])
    read_group = ["XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "v", ">"]
    for waiting, writes in [
        ([["BLMOVE", "v", "w", "LEFT", "LEFT", 0], ["BRPOP", "w", 0]], [["LPUSH", "v", "moved"]]),
        (
            [["BZPOPMIN", "v", 0], ["BZMPOP", 0, 1, "v", "MAX"]],
            [["SET", "v", 1], ["DEL", "v"], ["ZADD", "v", 1, "a", 2, "b"]],
        ),
        (
            [["BLPOP", "v", 0]],
            [["SELECT", 1], ["MULTI"], ["RPUSH", "v", 1], ["SELECT", 0], ["RPUSH", "v", 2], ["EXEC"]],
        ),
        ([["BLPOP", "v", 0]], [["RPUSH", "w", 1], ["RENAME", "w", "v"]]),
        ([["XREAD", "BLOCK", 0, "STREAMS", "w", "v", "$", "$"]] * 2, [["XADD", "v", "5-1", "a", 1]]),
        (
            [["XREAD", "BLOCK", 0, "STREAMS", "v", "$"]],
            [["XADD", "v", "6-1", "a", 2], ["XGROUP", "CREATE", "v", "g", "$"]],
        ),
        ([read_group], [["XADD", "v", "7-1", "a", 3]]),
        ([read_group], [["EVAL", RELAY, 0, 2, "XADD", "v", "8-1", "a", 4]]),
        ([read_group], [["XGROUP", "DESTROY", "v", "g"]]),
        ([], [["XGROUP", "CREATE", "v", "g", "$"]]),
        ([read_group], [["DEL", "v", "w"]]),
        ([["BLPOP", "v", 0]], [["MULTI"], ["EVAL", RELAY, 0, 2, "RPUSH", "v", 1], ["EXEC"]]),
        ([["BZPOPMIN", "v", 0]], [["ZADD", "w", 1, "a"], ["ZUNIONSTORE", "v", 1, "w"]]),
    ]:
        clients = [blocked(command) for command in waiting]
        writer.ask(writes)
        seen += [client.read() for client in clients]
    writer.ask([["DEL", "v", "w"]])
    return seen


def events(port, seed, steps):
    """The keyspace notifications of random commands. Keys that expire by themselves are left out."""
    commands, writer, listener, seen = Commands(seed), Connection(port, 2), Connection(port, 2), []
    writer.ask([["FLUSHALL"], ["CONFIG", "SET", "notify-keyspace-events", "Eg$lshztn"]])
    listener.ask([["PSUBSCRIBE", "__key*"]])
    for _ in range(steps):
        command = commands.draw()
        if UNNOTIFIED.intersection(command):
            continue
        writer.ask([command])
        listener.send([["PING"]])
        seen.append((command, sorted(message[2:] for message in iter(listener.read, [b"pong", b""]))))
    writer.ask([["CONFIG", "SET", "notify-keyspace-events", "Kx"], ["SET", "brief", 1, "PX", 1]])
    while (message := listener.read())[2] != b"__keyspace@0__:brief":
        pass
    writer.ask([["CONFIG", "SET", "notify-keyspace-events", ""], ["FLUSHALL"]])
    return [*seen, message]


def payloads(source, target):
    """What one server has after it has restored values of all encodings from the other."""
    numbers = [sign * 2**bits for bits in (0, 6, 12, 14, 22, 30, 62) for sign in (1, -1)]
    seen, source, target = [], Connection(source, 3), Connection(target, 3)
    for items in (numbers[:6], numbers, ["", "a" * 60, b"\0\xff"], ["ab" * 60, "c" * 5000, "d" * 20000]):
        scored = [word for n, item in enumerate(items) for word in (n / 4, item)]
        for write, read in [
            *((["SET", item], ["GET"]) for item in items[-2:]),
            (["RPUSH", *items], ["LRANGE", 0, -1]),
            (["SADD", *items], ["SMEMBERS"]),
            (["HSET", *scored], ["HGETALL"]),
            (["ZADD", *scored], ["ZRANGE", 0, -1, "WITHSCORES"]),
        ]:
            *_, payload = source.ask([["DEL", "v"], [write[0], "v", *write[1:]], ["DUMP", "v"]])
            restores = [["v", 0, payload, "REPLACE"], ["v", 0, payload], ["w", 0, payload[:-1]]]
            seen += target.ask([*(["RESTORE", *own] for own in restores), [read[0], "v", *read[1:]]])
    options = [[], ["LEN"], ["IDX"], ["IDX", "MINMATCHLEN", 2, "WITHMATCHLEN"]]
    target.ask([["MSET", "v", "a shared beginning, then more", "w", "we share an ending or more"]])
    seen += target.ask([["LCS", "v", "w", *own] for own in options])
    for server in (source, target):
        server.ask([["DEL", "v", "w"]])
    return seen


def definitions(port):
    """For each command that is not left out: its number of words, whether it writes, and where its keys are."""
    [table] = Connection(port, 2).ask([["COMMAND"]])
    shown = {row[0].decode(): (row[1], "write" in row[2], row[3:6]) for row in table}
    # Redis gives these the keys of their subcommands, or calls their channels keys.
    for name in ("memory", "object", "xgroup", "xinfo", "spublish", "ssubscribe", "sunsubscribe"):
        shown[name] = shown.get(name, [None])[0]
    return {name: shown[name] for name in shown if name not in LEFT_OUT}


def between_clients(ports, seed, steps):
    """Compares the tables of commands, messages, blocking, payloads and the fixed stories.

    Returns the numbers of comparisons and differences.
    """
    own, other = map(definitions, ports)
    pairs = [((name, own.get(name)), (name, other.get(name))) for name in sorted(own | other)]
    for version in (2, 3):
        pairs += zip(*(messages(port, version, seed + version, steps) + waits(port, version) for port in ports))
    pairs += zip(*(events(port, seed, 4 * steps) for port in ports))
    pairs += zip(payloads(*reversed(ports)), payloads(*ports))
    for story in (transactions, scans):
        pairs += zip(*(list(story(Connection(port, 2), Connection(port, 2))) for port in ports))
    different = [pair for pair in pairs if pair[0] != pair[1]]
    for own, other in different[:SHOWN]:
        print(f"between clients\n  own   {own!r}\n  Redis {other!r}")
    return len(pairs), len(different)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--commands", type=int, default=20000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--redis", default="redis-server")
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("--durability", choices=["commit", "interval"], default="commit")
    arguments = parser.parse_args()
    if not shutil.which(arguments.redis):
        if skips := os.environ.get("NODEDB_TEST_SKIPS"):
            with open(skips, "a", encoding="utf-8") as file:
                file.write("redis_commands\tthere is no redis-server\n")
        print("commands: 0 passed 0 failed, there is no redis-server")
        return 0
    compared, different, history = 0, 0, []
    with servers(arguments) as ports:
        commands = Commands(arguments.seed)
        clients = {version: [Connection(port, version) for port in ports] for version in (2, 3)}
        while compared < arguments.commands and different < 20:
            version = commands.random.choice([2, 2, 3])
            batch = drawn(commands)
            own, other = (client.ask(batch) for client in clients[version])
            queued = []
            for command, a, b in zip(batch, own, other):
                compared += 1
                if b == "QUEUED":
                    queued.append(command)
                pairs = [(command, a, b)]
                if command[0] == "EXEC" and isinstance(a, list) and isinstance(b, list) and len(a) == len(b):
                    pairs = list(zip(queued, a, b))
                for command, a, b in pairs:
                    command = relayed(command)
                    if is_rounded(command, a, b):
                        for client in clients[version]:
                            client.ask([["DEL", command[1]]])
                    elif not is_same(command, a, b):
                        different += 1
                        print(f"RESP{version} {command}\n  own   {a!r}\n  Redis {b!r}")
                        words = {str(word) for word in command[1:]}
                        before = [past for past in history if words & {str(word) for word in past[1:2]}]
                        for past in before[-SHOWN:]:
                            print("    before:", past)
                history.append(relayed(command))
        more, more_different = between_clients(ports, arguments.seed, arguments.commands // 200)
        compared, different = compared + more, different + more_different
    print(f"commands: {compared - different} passed {different} failed")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
