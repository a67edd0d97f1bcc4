"""Compares Lua scripts with Redis, and checks what a server promises about them.

    python -m protocols.redis_scripts --ndb PATH [--scripts 600] [--seed 1] [--redis redis-server] [--cores 2]

Both servers run a list of scripts, and random calls of the libraries: patterns, cjson, cmsgpack, struct and bit. Then the
server alone must keep scripts isolated from each other and from SQL, atomic through kill -9, within their limits, and
away from roles without the privilege. The last line says "scripts: N passed N failed".
"""

import argparse
import http.client
import json
import os
import random
import shutil
import sys
import threading
import time

from testbed.server import Redis, Server

from .redis_commands import Connection, Error

# One script in each line. They run with KEYS = {'k'} and ARGV = {'1', 'a'}.
SCRIPTS = r"""
return x
x=1
error('a')
error('a',0)
error({err='MY x'})
error({err='x'})
error()
error(5)
error(true)
return redis.call('nope')
return redis.pcall('nope')
return redis.call('get')
return redis.call()
return redis.call('get',{})
return redis.call('multi')
return redis.call('incrby','a','x')
return redis.pcall('incrby','a','x')
return {pcall(redis.call,'incrby','a','x')}
local a,b=pcall(redis.call,'incrby','a','x') return type(b)
local a,b=pcall(error,{err='q'}) return type(b)
local a,b=xpcall(function() redis.call('incrby','a','x') end,function(e) return type(e) end) return b
return redis.error_reply('x')
return redis.error_reply('MY x y')
return redis.error_reply('-MY x y')
return redis.error_reply('')
return redis.error_reply(1)
return redis.status_reply()
return {err='x'}
return {err='-x y'}
return {err=''}
return {ok='a\r\nb'}
return {1,2.9,'a',true,false,nil,3}
return {1e30,0/0,-2.9}
return {double=1.5}
return {big_number='12'}
return {map={a=1}}
return {set={a=1}}
return {verbatim_string={format='txt',string='a'}}
return function() end
local a={} a[1]=a return #a
return (
return redis.sha1hex()
return redis.setresp(4)
return redis.setresp()
return redis.log(1)
return redis.log('a','b')
return redis.log(9,'b')
return redis.set_repl(9)
return redis.set_repl()
return {redis.replicate_commands(),redis.REDIS_VERSION,redis.REDIS_VERSION_NUM,redis.REPL_ALL,redis.REPL_AOF,redis.REPL_REPLICA,redis.LOG_WARNING}
local r={} for k in pairs(redis) do r[#r+1]=k end table.sort(r) return table.concat(r,' ')
return os.clock()
redis.x=1
string.x=1
rawset(_G,'x',1)
setmetatable(_G,{})
getmetatable('').__index=1
KEYS[1]=2 return KEYS
redis.call('set','n',0.1) return redis.call('get','n')
redis.call('set','n',1e17) return redis.call('get','n')
redis.call('set','n',1700000000123*4096) return redis.call('get','n')
math.randomseed(5) return {math.random(100),math.random(10,20)}
return cjson.encode({1,2,{a=1.5},{},"a/\0\127\n",1e100,123456789012345678,cjson.null})
return cjson.encode({[1]=1,[5]=2})
return cjson.encode({[1]=1,[50]=2})
return cjson.encode({[true]=1})
return cjson.encode(0/0)
return cjson.encode(type)
return cjson.encode()
local a={} a[1]=a return cjson.encode(a)
return cjson.decode('')
return cjson.decode('{a')
return cjson.decode('{"a" 1')
return cjson.decode('{"a":1 2')
return cjson.decode('[1 2')
return cjson.decode('[1,]')
return cjson.decode('1 2')
return cjson.decode('"a')
return cjson.decode('"\\x"')
return cjson.decode('"\\ud800"')
return cjson.decode('-')
return {cjson.decode('0x10'),cjson.decode('+1'),cjson.decode('01'),tostring(cjson.decode('nan')),tostring(cjson.decode('-Infinity'))}
return cjson.decode(string.rep('[',1001))
return cjson.decode({})
return {pcall(cjson.decode,'x')}
return {cjson.encode_sparse_array()}
return cmsgpack.pack()
return cmsgpack.pack({},1.5,0.1,-1,-200,2^40,1/0,type,2^63)
return {pcall(string.byte, string.rep('a', 30), 1, 30)}
return cmsgpack.unpack('\146\1')
return cmsgpack.unpack('\193')
return cmsgpack.unpack('\196\1a')
return {cmsgpack.unpack_one('\1\2')}
return {cmsgpack.unpack_limit('\1\2\3',2,1)}
return {cmsgpack.unpack_one('\1\2',5)}
local a={} a[1]=a return cmsgpack.pack(a)
return struct.pack('>I2c0sbd',258,'ab','c',-1,1.5)
return struct.pack('!4bi',1,2)
return struct.pack('z')
return struct.pack('c3','a')
return struct.pack('i40',1)
return {struct.unpack('Bc0s','\2abc\0')}
return {struct.unpack('i','a')}
return {struct.unpack('s','a')}
return {struct.unpack('c0','a')}
return {struct.unpack('b','a',0)}
return struct.size('s')
return {bit.tohex(255,-4),bit.tobit(2^32+5),bit.lshift(1,31),bit.band(1.5,3),bit.tobit(2.5)}
return bit.band()
return bit.band('x')
return string.find('a','[')
return string.find('a','%')
return string.find('a','(a')
return string.find('a','a)')
return string.find('a','%1')
return string.gsub('a','a','%2')
return string.gsub('a','a',true)
return string.gsub('a','a',{a={}})
return ('a'):find()
return string.rep()
return {loadstring('return 1')(),loadstring(string.dump(function() end))}
local function f() return 1+f() end return f()
return redis.call('blpop','nol',0)
return redis.call('xread','block',0,'streams','nos','$')
return redis.call('wait',0,0)
return redis.acl_check_cmd('get','a')
return redis.acl_check_cmd('nope')
redis.setresp(3) redis.call('hset','h','a',1) return {redis.call('hgetall','h'),redis.call('get','no')==nil}
return redis.call('client','id')
return redis.call('config','get','a')
return redis.call('eval','return 1',0)
return {true,false,{double=1.5},{big_number='12'},{map={a=1}},{set={a=1}},{verbatim_string={format='txt',string='a'}}}
redis.setresp(3) return {true,false,{double=1.5},{map={a=1}}}
return {KEYS, ARGV}
redis.call('set', KEYS[1], ARGV[1]) redis.call('incr', KEYS[1]) error('the writes stay')
return redis.call('get', KEYS[1])
redis.call('set', KEYS[1], 1, 'px', 1) for i = 1, 3e6 do end return redis.call('get', KEYS[1])
redis.call('select', 5) redis.call('set', KEYS[1], 5) return redis.call('dbsize')
return {redis.call('get', KEYS[1]), redis.sha1hex(ARGV[2]), redis.call('ping'), #redis.call('time')}
redis.call('del', 'l') local t = {} for i = 1, 7000 do t[i] = 'e' .. i end return redis.call('rpush', 'l', unpack(t))
return #redis.call('lrange', 'l', 0, -1)
local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 9) table.insert(t, 4) return {table.remove(t, 2), table.remove(t), t}
local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return {unpack(t, 2)}
return (pcall(table.sort, {1, 'a'}))
local next = coroutine.wrap(function() coroutine.yield(redis.call('echo', 'a')) return 2 end) return {next(), next()}
return {coroutine.resume(coroutine.create(function() cjson.decode('x') end))}
return {pcall(string.gsub, 'a', 'a', function() error({err = 'MY problem'}) end)}
local n = 0 return load(function() n = n + 1 return ({'return ', '7'})[n] end)()
return {string.rep('ab', 3), string.rep('a', -1), ('x'):rep(2), string.format('%5.2f %q', 1.5, 'a\n')}
cjson.encode_sparse_array(true) local text = cjson.encode({[20] = 1}) cjson.encode_sparse_array(false) return text
return cjson.decode('"\\ud83d\\ude00 \\u00e9\\/"')
cjson = nil
redis.call = nil
return {type(rawget(_G, 'string')), type(cjson.null), cjson.decode('null') == cjson.null}
return {pcall(function() return io end), pcall(function() return require end), (pcall(function() return dofile end))}
"""

COMMANDS = [
    ["EVAL", "return 1", -1],
    ["EVAL", "return 1", 2, "a"],
    ["EVAL", "return 1", "x"],
    ["SCRIPT", "FLUSH"],
    ["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", 0],
    ["SCRIPT", "LOAD", "return 1"],
    ["EVALSHA_RO", "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB", 0],
    ["SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "x"],
    ["SCRIPT", "LOAD", "("],
    ["SCRIPT", "LOAD"],
    ["SCRIPT", "FLUSH", "x"],
    ["SCRIPT", "KILL"],
    ["SCRIPT", "nothing"],
    ["EVAL_RO", "return redis.call('set', 'a', 1)", 0],
    ["EVAL_RO", "return redis.call('publish', 'a', 1)", 0],
    *(
        [name, f"{line}\nreturn redis.call('set', 'a', 1)", 0]
        for name in ("EVAL", "EVAL_RO")
        for line in ("#!lua", "#!lua flags=no-writes,allow-stale", "#!lua flags=", "#!lua flags=x", "#!lua x", "#!js")
    ),
    *[["MULTI"], ["EVAL", "redis.call('set', 'a', 2) error('x')", 0], ["EVAL", "(", 0], ["GET", "a"], ["EXEC"]],
]

# Shows any value, so that both servers can be compared.
SHOW = """
local function show(value)
  if type(value) ~= 'table' then return type(value) .. ' ' .. (value == cjson.null and '' or tostring(value)) end
  local parts = {}
  for key, item in pairs(value) do parts[#parts + 1] = show(key) .. '=' .. show(item) end
  table.sort(parts)
  return '{' .. table.concat(parts, ',') .. '}'
end
"""


def random_value(r, depth=0):
    scalars = [None, True, False, 0, -33, 200, 70000, -(2**31) - 1, 2**40, 0.1, 1e-7, 1e21, "", 'é"/\n', "x" * 40]
    if depth == 3 or r.random() < 0.4:
        return r.choice(scalars)
    items = [random_value(r, depth + 1) for _ in range(r.choice([0, 1, 2, 3, 17 if depth else 2]))]
    return items if r.random() < 0.5 else {r.choice("abcdé"): item for item in items}


def damaged(r, text):
    at = r.randrange(len(text) + 1)
    return text if r.random() < 0.6 else text[:at] + r.choice(["", ",", "]", "\\", "x", '"', "-"]) + text[at + 1 :]


def random_script(r):
    """The words of an EVAL that calls a library."""
    pieces = ["a", "b", ".", "%d", "%S", "[ab]", "[^a-c]", "[%d-]", "[]]", "(", ")", "()", "(a*)", "(.)", "%1", "%b()"]
    pieces += ["*", "+", "-", "?", "^", "$", "%f[%w]", "%", "["]
    pattern = "".join(r.choices(pieces, k=r.randrange(5)))
    text = "".join(r.choices("aab1 ()-]", k=r.randrange(9)))
    number = lambda: r.choice([0, 1, -1, 5, 31, 33, 255, -129, 2**31, 2**32 + 7, 1.5, -2.5, 2**40 + 1])
    fields = r.choices([">", "<", "!4", "b", "B", "h", "H", "i3", "I", "l", "f", "d", "x", "s", "c1"], k=3)
    replacement = r.choice(["'<%0>'", "'%1%%'", "{a = 1, b = false}", "function(a, b) return b end"])
    operation = r.choice(["band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "bswap", "bnot", "tohex"])
    call, *arguments = r.choice(
        [
            [f"string.{r.choice(['find', 'match'])}(ARGV[1], ARGV[2], {r.randrange(-3, 4)})", text, pattern],
            [f"string.gsub(ARGV[1], ARGV[2], {replacement}, {r.choice([1, 'nil'])})", text, pattern],
            ["(function(f) return {f()}, {f()}, {f()} end)(string.gmatch(ARGV[1], ARGV[2]))", text, pattern],
            ["cjson.decode(ARGV[1])", damaged(r, json.dumps(random_value(r)))],
            ["cjson.encode(cjson.decode(ARGV[1]))", json.dumps(random_value(r))],
            ["cmsgpack.pack(cjson.decode(ARGV[1]))", json.dumps(random_value(r))],
            ["cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1])))", json.dumps(random_value(r))],
            [f"struct.pack(ARGV[1], {number()}, {number()}, {number()})", "".join(fields)],
            ["struct.unpack(ARGV[1], ARGV[2])", "".join(fields), r.randbytes(r.randrange(24)) + b"\0"],
            [f"bit.{operation}({number()}, {r.choice([0, 1, 4, -3, 31, 33])})"],
        ]
    )
    return ["EVAL", f"{SHOW} return show({{{call}}})", 0, *arguments]


def comparisons(ports, seed, count):
    """Yields what was sent, the server's answer and that of Redis."""
    r = random.Random(seed)
    listed = [["EVAL", script, 1, "k", 1, "a"] for script in SCRIPTS.strip().splitlines()] + COMMANDS
    for version, commands in [(2, listed), (3, listed), (2, [random_script(r) for _ in range(count)])]:
        own, other = (Connection(port, version).ask(commands) for port in ports)
        for command, a, b in zip(commands, own, other):
            shown = [str(word).removeprefix(SHOW) for word in command]
            yield shown, (isinstance(a, Error), a), (isinstance(b, Error), b)


LIBRARY = """#!lua name=shop
local function add(keys, arguments) return redis.call('incrby', keys[1], arguments[1]) end
redis.register_function('Add', add)
"""
READER = """#!lua name=reader
redis.register_function{function_name='peek', flags={'no-writes'}, description='reads', callback=function(keys, arguments)
  return redis.call(arguments[1], keys[1]) end}
"""
FUNCTIONS = [
    ["FCALL", "add", 0],
    ["FUNCTION", "LIST"],
    *(["FUNCTION", "LOAD", code] for code in (LIBRARY, LIBRARY, READER, LIBRARY.replace("shop", "other"), "return 1")),
    *(["FUNCTION", "LOAD", f"#!lua name=empty\n{code}"] for code in ("local a", "(")),
    *(["FCALL", "add", 1, "n", amount] for amount in (2, "x")),
    ["FCALL_RO", "add", 1, "n", 1],
    *(["FCALL_RO", "peek", 1, "n", command] for command in ("get", "del")),
    ["FUNCTION", "LIST", "LIBRARYNAME", "re*", "WITHCODE"],
    ["FUNCTION", "LOAD", "REPLACE", LIBRARY.replace("incrby", "decrby")],
    ["MULTI"],
    ["FCALL", "add", 1, "n", 5],
    ["EXEC"],
    *(["FUNCTION", "DELETE", "shop"] for _ in range(2)),
    ["FCALL", "add", 1, "n", 2],
    ["FUNCTION", "FLUSH"],
    ["FUNCTION", "LIST"],
]


def functions(ports):
    return zip(FUNCTIONS, *(Connection(port, 2).ask(FUNCTIONS) for port in ports))


# ---- what only this server promises ---------------------------------------------------------------

# Moves 1 between two keys, which it does not declare, and counts the move in a stream.
TRANSFER = """
local from, to = tonumber(redis.call('get', ARGV[1])), tonumber(redis.call('get', ARGV[2]))
redis.call('set', ARGV[1], from - 1)
redis.call('xadd', 'moves', '*', 'to', ARGV[2])
redis.call('set', ARGV[2], to + 1)
"""
ENDLESS = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while true do xpcall(function() while true do end end, function() while true do end end) end",
    "local function f(n) for i = 1, 9 do if n > 0 then coroutine.wrap(f)(n - 1) end end end f(30)",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "string.find(string.rep('a', 40), string.rep('a*', 40) .. 'b')",
    "while true do redis.call('get', 'k') end",
]
GREEDY = [
    "pcall(string.rep, 'x', 2^40)",
    "local s = 'x' while true do pcall(function() s = s .. s end) end",
    "local t = {string.rep('x', 1e6)} for i = 1, 30 do t = {t, t} end return t",
    "local t = {string.rep('x', 1e6)} for i = 1, 14 do t = {t, t} end pcall(cmsgpack.pack, t)",
]
REFUSED = [
    "local function f() return 1 + f() end f()",
    "local function f() string.gsub('a', 'a', f) end f()",
    "string.find(string.rep('a', 1e5), string.rep('a?', 1e5))",
    "cmsgpack.unpack(string.rep('\\145', 1e6))",
    "unpack({}, -2^31, 2^31 - 1)",
    "assert(loadstring(string.dump(function() end)))",
    b"\x1bLuaQ",
]


def sql(server, statement):
    client = http.client.HTTPConnection(server.http)
    client.request("POST", "/v1/query", statement, {"Content-Type": "application/sql"})
    return client.getresponse().status


def connect(server, *login):
    connection = Connection(server.address("resp")[1], 2)
    connection.socket.settimeout(120)
    if login:
        assert connection.ask([["AUTH", *login]]) == ["OK"]
    return lambda *words: connection.ask([words])[0]


def code(answer):
    """The code of an error, or any other answer."""
    return answer.split()[0] if isinstance(answer, Error) else answer


def atomicity(server):
    """Scripts and SQL move amounts between keys until the server is killed."""
    accounts, moves, errors = ["a", "b", "c", "d"], [], []
    connect(server)("MSET", *(word for key in accounts for word in (key, 100)))

    def scripts(r, ask):
        while (answer := ask("EVAL", TRANSFER, 0, *r.sample(accounts, 2))) is None:
            moves.append(1)
        errors.extend([answer] if "connection" not in answer else [])

    def statements(r, _):
        change = "(convert_from(value, 'UTF8')::int + CASE key WHEN 'a' THEN 1 ELSE -1 END)::text"
        while True:
            sql(server, f"UPDATE redis.db0 SET value = convert_to({change}, 'UTF8') WHERE key IN ('a', 'b')")
            time.sleep(r.random() / 20)

    def until_killed(work, *arguments):
        try:
            work(*arguments)
        except (OSError, http.client.HTTPException):
            pass

    works = [scripts, scripts, scripts, statements]
    threads = [
        threading.Thread(target=until_killed, args=(work, random.Random(n), connect(server)))
        for n, work in enumerate(works)
    ]
    ask = connect(server)
    ask("XGROUP", "CREATE", "moves", "g", 0, "MKSTREAM")
    for thread in threads:
        thread.start()
    while len(moves) < 40 and not errors:
        total = ask(
            "EVAL_RO", "local n = 0 for _, k in ipairs(KEYS) do n = n + redis.call('get', k) end return n", 4, *accounts
        )
        errors.extend([total] if total != 400 else [])
    ask("XREADGROUP", "GROUP", "g", "c", "COUNT", 7, "STREAMS", "moves", ">")
    server.kill()
    for thread in threads:
        thread.join()
    server.start()
    ask = connect(server)
    yield "errors of concurrent scripts", errors, []
    yield "the sum after kill -9", sum(map(int, ask("MGET", *accounts))), 400
    yield "acknowledged scripts are kept", 0 <= ask("XLEN", "moves") - len(moves) <= 3, True
    yield "pending entries are kept", ask("XPENDING", "moves", "g")[0], 7


def large_values(server):
    """Scans, random items and empty ranges of values that are too large for a key operation."""
    ask = connect(server)
    names = [b"", b"\xff" * 400, *(b"%s%d" % (b"y" * 300 * (n % 50 == 0), n) for n in range(8200))]
    ask("SADD", "set", *names)
    ask("HSET", "hash", *(word for name in names for word in (name, 7)))
    ask("ZADD", "zset", *(word for name in names for word in (7, name)))
    for key, scan, choose, extra in [
        ("set", "SSCAN", "SRANDMEMBER", []),
        ("hash", "HSCAN", "HRANDFIELD", ["WITHVALUES"]),
        ("zset", "ZSCAN", "ZRANDMEMBER", ["WITHSCORES"]),
    ]:
        cursor, pages, step = 0, [], 1 + len(extra)
        while cursor != b"0":
            cursor, page = ask(scan, key, cursor, "COUNT", 2000)
            pages.append(page[::step])
        yield f"the pages of {scan}", list(map(len, pages)), [2000] * 4 + [202]
        yield f"the items of {scan}", {name for page in pages for name in page} ^ set(names), set()
        yield f"{scan} with a pattern", ask(scan, key, 0, "MATCH", "1")[1], [b"1", b"7"][:step]
        for count in (0, 2, -2, 9):
            chosen = ask(choose, key, count, *extra)
            yield f"{choose} {count}", (len(chosen), set(chosen) - set(names)), (abs(count) * step, set())
    popped = {ask("SPOP", "set") for _ in range(30)}
    yield "SPOP removes what it returns", set(names) - set(ask("SMEMBERS", "set")), popped
    middle = sorted(names)[len(names) // 2]
    yield "SPOP takes from both halves", (len(popped), min(popped) < middle < max(popped)), (30, True)
    ask("ZREM", "zset", *(name for name in names if len(name) > 9))
    for ends in (["+", "-"], ["[1", "-"], ["+", "[5"]):
        yield f"ZLEXCOUNT {ends}", ask("ZLEXCOUNT", "zset", *ends), 0


def deletions(server):
    """A stream does not expire in a script, and the items of deleted keys are removed."""
    ask = connect(server)
    ask("XGROUP", "CREATE", "brief", "g", 0, "MKSTREAM")
    script = "redis.call('pexpire', 'brief', 2) for i = 1, 1e6 do end return redis.call('xpending', 'brief', 'g')[1]"
    yield "the groups of a stream that expires in a script", ask("EVAL", script, 0), 0
    ask("SELECT", 5)
    ask("EVAL", "for i = 1, 300 do redis.call('hset', i, 'f', 1) redis.call('del', i) end", 0)
    ask("HSET", 1, "kept", 1)
    sql(server, "UPDATE redis.db5_dropped SET dropped_at = '2000-01-01'")
    fails_until_done, deadline = "SELECT 1 / (count(*) = 1)::int FROM redis.db5_items", time.monotonic() + 60
    while sql(server, fails_until_done) != 200 and time.monotonic() < deadline:
        time.sleep(0.1)
    yield "the items of deleted keys", (sql(server, fails_until_done), ask("HKEYS", 1)), (200, [b"kept"])


def privileges(server):
    sql(server, "CREATE USER worker PASSWORD 'secret'")
    sql(server, "GRANT USAGE ON SCHEMA redis TO worker")
    sql(server, "GRANT SELECT ON ALL TABLES IN SCHEMA redis TO worker")
    owner, worker = connect(server), connect(server, "worker", "secret")
    digest = owner("SCRIPT", "LOAD", "return 1")
    for words in [
        ["EVAL", "return 1", 0],
        ["EVALSHA_RO", digest, 0],
        ["SCRIPT", "LOAD", "return 1"],
        ["SCRIPT", "KILL"],
        ["FCALL", "add", 0],
        ["FUNCTION", "LOAD", LIBRARY],
    ]:
        yield f"{words} without the privilege", code(worker(*words)), "NOPERM"
    sql(server, "GRANT pg_run_redis_scripts TO worker")
    yield "the cache of another role", code(worker("EVALSHA", digest, 0)), "NOSCRIPT"
    yield "a member reads", worker("EVAL", "return redis.call('exists', 'a')", 1, "a"), 1
    yield "a member writes without the privilege", code(worker("EVAL", "redis.pcall('del', 'a')", 0)), "NOPERM"
    yield "a member changes the notifications", code(worker("CONFIG", "SET", "notify-keyspace-events", "KA")), "NOPERM"
    owner("FUNCTION", "LOAD", LIBRARY)
    sql(server, "CREATE USER planter")
    sql(server, "GRANT UPDATE (code) ON redis.libraries TO planter")
    yield "code whose writer may not run scripts", code(owner("FCALL", "add", 1, "n", 1)), "NOPERM"
    sql(server, "REVOKE ALL ON redis.libraries FROM planter")
    sql(server, "ALTER TABLE redis.libraries OWNER TO planter")
    yield "code whose owner may not run scripts", code(owner("FCALL", "add", 1, "n", 1)), "NOPERM"
    yield "the clients of another role", worker("CLIENT", "LIST").count(b"\n"), 1
    yield "ending the clients of another role", worker("CLIENT", "KILL", "USER", "default"), 0
    sql(server, "GRANT ALL ON ALL TABLES IN SCHEMA redis TO worker")


def limits(server):
    """A script that the server stops has no effect."""
    sql(server, "ALTER ROLE worker SET statement_timeout = '300ms'")
    owner, worker = connect(server), connect(server, "worker", "secret")
    marked = lambda script: ("EVAL", f"redis.call('set', 'stopped', 1) {script}", 0)
    for script in ENDLESS:
        yield script, worker(*marked(script)), "ERR the script was stopped because it ran too long"
    for script in GREEDY:
        yield script, code(owner(*marked(script))), "OOM"
    for script in REFUSED:
        yield script, code(owner("EVAL", script, 0)), "ERR"
    victim = Connection(server.address("resp")[1], 2)
    victim.send([marked(ENDLESS[1])])
    while owner("SCRIPT", "KILL") != "OK":
        pass
    yield "SCRIPT KILL", victim.read(), "ERR Script killed by user with SCRIPT KILL..."
    yield "the writes of stopped scripts", owner("EXISTS", "stopped"), 0
    before = server.cpu_seconds()
    time.sleep(0.5)
    yield "stopped scripts use no processor", server.cpu_seconds() - before < 0.15, True
    # Each comparison reads both strings, one zero byte at a time.
    strings, comparison = "local a = string.rep('\\0', 2^23) local b = a .. 'x' ", "if b < a then end "
    before = server.cpu_seconds()
    owner("EVAL", strings + comparison * 4, 0)
    after = server.cpu_seconds()
    # Up to 32 comparisons may run before the next check. This is the time of 80 on this machine, and the loop has 300.
    limit = after + 20 * (after - before)
    slow = f"{strings}while true do {comparison * 300}end"
    yield "instructions on huge strings", worker(*marked(slow)), "ERR the script was stopped because it ran too long"
    last = 0
    while server.cpu_seconds() - last > 0.08 and last < limit:
        last = server.cpu_seconds()
        time.sleep(0.5)
    yield "instructions on huge strings end soon", last < limit, True


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--scripts", type=int, default=600)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--redis", default="redis-server")
    parser.add_argument("--cores", type=int, default=2)
    arguments = parser.parse_args()
    results = []
    with Server(arguments.ndb, cores=arguments.cores, options=["--resp-port", "0", "--memory", "512MiB"]) as server:
        if shutil.which(arguments.redis):
            with Redis([], arguments.redis) as redis:
                ports = server.address("resp")[1], int(redis.port)
                results += comparisons(ports, arguments.seed, arguments.scripts)
                results += functions(ports)
        elif skips := os.environ.get("NODEDB_TEST_SKIPS"):
            with open(skips, "a", encoding="utf-8") as file:
                file.write("redis_scripts\tthere is no redis-server\n")
        for check in (atomicity, large_values, deletions, privileges, limits):
            results += check(server)
    failed = [result for result in results if result[1] != result[2]]
    for what, own, wanted in failed[:40]:
        print(f"{what}\n  own    {own!r}\n  wanted {wanted!r}")
    print(f"scripts: {len(results) - len(failed)} passed {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
