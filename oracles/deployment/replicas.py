"""Read replicas serve reads, and count for no quorum and no lease.

The cluster has two voters and three replicas. If replicas counted, the voters alone would be no majority, and one voter
with the replicas would be one.
"""

import psycopg

from .site import connect, eventually, leader, ready, same, sql, until

FRESH, STALE = "-c follower_reads=on", "-c follower_reads=stale"
COUNT = "SELECT count(*), pg_is_in_recovery() FROM t"


def is_refused(connection, text):
    try:
        connection.execute(text)
    except psycopg.OperationalError:
        return True
    return False


def check(site):
    site.refused("needs a cluster", "serve", "--no-vote")
    voters = site.cluster(2)
    replicas = [site.serve(f"replica{n}", "--no-vote", *site.joining(voters[0])) for n in range(3)]
    ready(*replicas)
    eventually(replicas[0], "CREATE TABLE IF NOT EXISTS t AS SELECT 1 AS id", [])
    for replica in replicas:
        same(until("a read", lambda: sql(replica, COUNT, options=FRESH)), [(1, True)])
    site.refused("it is a read replica", "cluster", "transfer", "3", "--data-dir", "node1")
    status = until("the status", lambda: site.run("cluster", "status", NODEDB_URL=replicas[0].url()).stdout)
    same(status.count(" replica "), 3)

    for replica in replicas:
        replica.kill()
    # The voters elect and commit without the replicas.
    until("the transfer", lambda: site.run("cluster", "transfer", "--data-dir", "node1").returncode == 0)
    eventually(voters[0], "INSERT INTO t SELECT 2 WHERE 2 NOT IN (TABLE t)", [])
    for replica in replicas:
        # The role is in the Raft log, so it outlasts the flag and the leader that has admitted the node.
        replica.options.remove("--no-vote")
        replica.start()
    for replica in replicas:
        eventually(replica, COUNT, [(2, True)], options=FRESH)

    head = leader(voters)
    [other] = set(voters) - {head}
    writer, reader = until("two sessions", lambda: (connect(head.pg), connect(head.pg)))
    other.kill()
    assert is_refused(writer, "INSERT INTO t VALUES (3)"), "replicas have formed a quorum"
    assert is_refused(reader, "SELECT 1"), "replicas have extended the lease"
    for node in [head, *replicas]:
        until("the loss of the leader", lambda: node.get("/readyz") == "the cluster has no leader")
    status = site.run("cluster", "status", "--data-dir", head.data_dir)
    assert " leader " not in status.stdout and "no leader" in status.stderr, status
    same(status.stdout.count(" replica "), 3)
    same(sql(replicas[0], COUNT, options=STALE), [(2, True)])

    site.refused(
        "cannot become a read replica", "serve", "--data-dir", other.data_dir, "--no-vote", "--cluster-port", "0"
    )
    other.start()
    replicas[2].kill()
    site.ndb("cluster", "remove", "5", "--keep-keys", "--data-dir", "node1")
    eventually(head, "SELECT id FROM ndb_nodes WHERE role = 'replica' ORDER BY id", [(3,), (4,)])
    eventually(head, "CHECK CLUSTER", [])

    # A replica can be the survivor from which a new cluster is made.
    replicas[0].kill()
    site.ndb("cluster", "recover", "--accept-data-loss", "--data-dir", replicas[0].data_dir)
    replicas[0].options = ["--cluster-port", "0"]
    replicas[0].start()
    eventually(replicas[0], "SELECT role, active_version FROM ndb_nodes", [("leader", 10)])
