"""Fixed stories for WATCH, MULTI and SCAN. Each function takes two connections to one server, and yields what it answers."""

# The commands of the watcher before `WATCH k`, and those of another client after it. EXPIRED waits until `k` is gone.
WATCHED = [
    ("SET k 1", "SET k 1"),
    ("SET k 1", "SET k 2; SET k 1"),
    ("", "SET k 1; DEL k"),
    ("", "DEL k"),
    ("SET k 1", "SETNX k 2"),
    ("SET k 1", "GET k; SET j 1"),
    ("SET k 1", "EXPIRE k 100"),
    ("SET k 1", "PERSIST k"),
    ("SET k 1 PX 300", "EXPIRED"),
    ("SET k 1 PX 1; EXPIRED", ""),
    ("", "SET k 1 PX 50; EXPIRED"),
    ("SET k 1", "FLUSHDB"),
    ("SET j 1", "FLUSHDB"),
    ("SET k 1", "FLUSHDB; SET k 1"),
    ("HSET k a 1", "HSET k a 2"),
    ("HSET k a 1", "HDEL k b"),
    ("SADD k a", "SADD k a"),
    ("ZADD k 1 a", "ZADD k 2 a"),
    ("ZADD k 1 a", "ZADD k 1 a"),
    ("RPUSH k a", "LSET k 0 b"),
    ("SET j 1", "RENAME j k"),
    ("SET k x", "INCR k"),
    ("", "RPUSH k a; LPOP k"),
]
TRANSACTIONS = [
    "WATCH k; SET k 1; MULTI; GET k; EXEC",
    "MULTI; SET k a; INCR k; LPUSH k 1; APPEND k b; EXEC; GET k",
    "MULTI; SET k 1; GET; EXEC; GET k",
    "MULTI; SET k 1; MULTI; WATCH k; EXEC",
    "MULTI; SET k 1; SET k 2 EX x; EXEC; GET k",
    "EXEC; DISCARD; MULTI; EXEC",
    "MULTI; SET k 1; KEYS *; DBSIZE; FLUSHDB; SET j 2; DBSIZE; EXEC; EXISTS k j",
    "MULTI; RPUSH k a b; RENAME k j; LPOP j; EXPIRE j 0; TYPE j; EXEC",
    "MULTI; SET k 1; SELECT 1; SET k 2; GETDEL k; SELECT 0; EXEC; GET k",
    "WATCH k; SET k 1; MULTI; DISCARD; MULTI; PING; EXEC",
]
ODD_KEYS = [b"", b"\0", b"a\r\n", *b"a a\0 a\0b a\xff a\xff\xff b a* a[ a\\ a% a_ \xc3\xa9".split()]
PATTERNS = [b"", *b"* a? a\xff* a\0* a\\* a[[] a[^*-_] [b-a] a% ?? a\\ a[ *\xa9".split()]


def tell(client, story):
    answers = []
    for command in filter(None, story.split("; ")):
        if command == "EXPIRED":
            while client.ask([["EXISTS", "k"]]) != [0]:
                pass
        else:
            answers += client.ask([command.split()])
    return answers


def transactions(client, other):
    for before, meanwhile in WATCHED:
        # On a busy machine the key can expire before it is watched.
        while tell(client, f"UNWATCH; FLUSHALL; {before}; WATCH k; EXISTS k")[-1] == 0 and meanwhile == "EXPIRED":
            pass
        tell(other, meanwhile)
        yield before, meanwhile, tell(client, "MULTI; SET done 1; EXEC")
    for story in TRANSACTIONS:
        yield story, tell(client, f"FLUSHALL; {story}")


def scanned(clients, command, options, delete=()):
    """All items of a scan. As in a pool, its calls go through the clients in turn. With `delete`, each page is deleted."""
    cursor, seen = None, set()
    while cursor != b"0":
        clients = clients[::-1]
        [(cursor, items)] = clients[0].ask([[*command, cursor or 0, *options]])
        assert int(cursor) < 2**64, cursor
        seen.update(items)
        if delete and items:
            clients[1].ask([[*delete, *items]])
    return sorted(seen)


def scans(*clients):
    clients[0].ask([["FLUSHALL"], *(["SET", key, key] for key in ODD_KEYS)])
    for pattern in PATTERNS:
        [listed] = clients[0].ask([["KEYS", pattern]])
        yield pattern, scanned(clients, ["SCAN"], ["MATCH", pattern, "COUNT", 2]), sorted(listed)
    clients[0].ask([["MSET", *(word for n in range(300) for word in (f"key:{n}", n))], ["SADD", "set", *range(700)]])
    yield scanned(clients, ["SCAN"], ["TYPE", "set"])
    yield scanned(clients, ["SCAN"], ["MATCH", "key:*", "COUNT", 7], ["DEL"])
    yield scanned(clients, ["SSCAN", "set"], ["COUNT", 50], ["SREM", "set"])
    yield tell(clients[0], "SCAN x; SCAN 0 COUNT 0; DBSIZE; FLUSHALL")
