#!/bin/bash
# phpredis: a cache, counters, transactions, scans, a stream, and PHP's sessions with locking. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/more.bash"
from_apt php-cli php-redis
php <<'PHP'
<?php
ob_start();
function same($expected, $got) { if ($expected !== $got) throw new Exception("expected " . json_encode($expected) . ", got " . json_encode($got)); }
[$host, $port] = [getenv("PGHOST"), (int) getenv("PGPORT")];
function connect() { global $host, $port; $redis = new Redis(); $redis->connect($host, $port, 10); $redis->select(1); return $redis; }
$redis = new Redis();
$redis->pconnect($host, $port, 10, "shop");
same([true, true, true], [$redis->ping(), $redis->select(1), $redis->client("setname", "shop")]);
same(true, version_compare($redis->info("server")["redis_version"], "6.0", ">="));

$cache = connect();
$cache->setOption(Redis::OPT_PREFIX, "cache:");
$cache->setOption(Redis::OPT_SERIALIZER, Redis::SERIALIZER_IGBINARY);
same([true, false], [$cache->set("ada", ["roles" => [1, 2]], ["nx", "ex" => 600]), $cache->set("ada", 1, ["nx"])]);
same([["roles" => [1, 2]], false], $cache->mget(["ada", "bob"]));
same([true, Redis::REDIS_STRING], [$cache->ttl("ada") > 500, $cache->type("ada")]);

$redis->hMSet("user:1", ["name" => "Ada", "credit" => 1]);
same([2.5, ["name" => "Ada", "age" => false]], [$redis->hIncrByFloat("user:1", "credit", 1.5), $redis->hMGet("user:1", ["name", "age"])]);
$redis->zAdd("scores", 10, "ada", 7.5, "bob", 12, "eve");
same(["eve" => 12.0, "ada" => 10.0], $redis->zRevRangeByScore("scores", "+inf", "(7.5", ["withscores" => true, "limit" => [0, 5]]));
$redis->rPush("jobs", 3, 1, 2);
same([["1", "2", "3"], ["jobs", "3"]], [$redis->sort("jobs"), $redis->blPop(["none", "jobs"], 1)]);
same([false, true], [$redis->incr("jobs"), str_starts_with($redis->getLastError(), "WRONGTYPE")]);

$pipeline = $redis->pipeline();
for ($n = 0; $n < 300; $n++) $pipeline->setex("page:$n", 600, $n);
same(300, count(array_filter($pipeline->exec())));
$redis->setOption(Redis::OPT_SCAN, Redis::SCAN_RETRY);
for ($cursor = null, $pages = []; $keys = $redis->scan($cursor, "page:*", 50);) $pages = [...$pages, ...$keys];
same(300, $redis->unlink(array_values(array_unique($pages))));

same([1, true], $redis->multi()->incr("visits")->expire("visits", 600)->exec());
$redis->watch("visits");
connect()->incr("visits");
same(false, $redis->multi()->incr("visits")->exec());
$release = $redis->script("load", "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0");
same([0, 1], [$redis->evalSha($release, ["visits", "1"], 1), $redis->evalSha($release, ["visits", "2"], 1)]);

$redis->xGroup("CREATE", "orders", "mail", "0", true);
$id = $redis->xAdd("orders", "*", ["item" => "tea"], 1000, true);
same(["orders" => [$id => ["item" => "tea"]]], $redis->xReadGroup("mail", "worker", ["orders" => ">"], 10));
same([1, 1], [$redis->xPending("orders", "mail")[0], $redis->xAck("orders", "mail", [$id])]);

// The second version of the application keeps its users under other names.
same([true, 0, "Ada"], [$redis->rename("user:1", "v2:user:1"), $redis->exists("user:1"), $redis->hGet("v2:user:1", "name")]);

ini_set("session.save_handler", "redis");
ini_set("session.save_path", "tcp://$host:$port?database=2&prefix=session:");
ini_set("redis.session.locking_enabled", "1");
session_start();
$_SESSION["cart"] = ["tea"];
session_regenerate_id(true);
session_write_close();
$_SESSION = [];
session_start();
same(["tea"], $_SESSION["cart"]);
session_write_close();
$redis->select(2);
same([true, []], [$redis->ttl("session:" . session_id()) > 1000, $redis->keys("session:" . session_id() . "_LOCK")]);
session_start();
$key = "session:" . session_id();
session_destroy();
same([0, true, 0], [$redis->exists($key), $redis->flushDb(), $redis->dbSize()]);
PHP
