#!/bin/bash
# Perl's Redis.pm, and CHI's cache on it. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/more.bash"
from_apt libredis-perl libchi-driver-redis-perl
perl - <<'PERL'
use strict; use warnings; use CHI; use Redis; use Redis::Hash; use Redis::List; use Test::More;
my $server = "$ENV{PGHOST}:$ENV{PGPORT}";
my $redis = Redis->new(server => $server, name => "shop", reconnect => 10);
is $redis->client_getname, "shop";
like $redis->info->{redis_version}, qr/^7/;

my $cache = CHI->new(driver => "Redis", namespace => "pages", server => $server);
$cache->set(home => {title => "Home"}, "10 minutes");
is $cache->compute(about => "1 hour", sub { "About" }), "About";
is_deeply $cache->get_multi_arrayref([qw(home about none)]), [{title => "Home"}, "About", undef];
is_deeply [[sort $cache->get_keys], [$cache->get_namespaces]], [[qw(about home)], ["pages"]];
$cache->remove("home");
$cache->clear;
is $cache->get("about"), undef;

tie my %settings, "Redis::Hash", "settings", server => $server;
%settings = (colour => "red", size => 3);
is_deeply {%settings}, {colour => "red", size => 3};
tie my @jobs, "Redis::List", "jobs", server => $server;
push @jobs, 1 .. 3;
$jobs[1] = "two";
is_deeply [shift @jobs, @jobs], [1, "two", 3];

my $sum = 0;
$redis->incr("visits", sub { $sum += $_[0] }) for 1 .. 200;
$redis->wait_all_responses;
is $sum, 20100;
$redis->watch("visits");
$redis->multi;
$redis->zadd("scores", 2, "ada", 1, "bob");
$redis->zrevrange("scores", 0, 0, "WITHSCORES");
is_deeply [$redis->exec], [2, ["ada", 2]];
is $redis->evalsha($redis->script_load("return redis.call('incrby', KEYS[1], ARGV[1])"), 1, "visits", 5), 205;
ok !eval { $redis->lpush("visits", 1) };

my ($listener, @heard) = Redis->new(server => $server);
$listener->psubscribe("news.*", sub { push @heard, "$_[1]: $_[0]" });
is $redis->publish("news.local", "hello"), 1;
$listener->wait_for_messages(0.2) until @heard;
is_deeply \@heard, ["news.local: hello"];

# The second version of the application keeps its scores in another database.
ok $redis->move("scores", 1);
$redis->select(1);
is_deeply [[$redis->keys("*")], $redis->zscore("scores", "bob")], [["scores"], 1];
done_testing;
PERL
