#!/bin/bash
# Buildbot, a build server: its schema, and a build that a change starts.
. "$(dirname "$0")/common.bash"
from_pypi buildbot==4.2.1 buildbot-worker==4.2.1 psycopg2-binary==2.9.10 'sqlalchemy<2.1' 'setuptools<80' 'twisted<25'
port=$(free_port)
buildbot create-master -q --db "$URL" master
cat >master/master.cfg <<PY
from buildbot.plugins import schedulers, steps, util, worker, changes
BuildmasterConfig = {
    "db_url": "$URL", "buildbotNetUsageData": None, "protocols": {"pb": {"port": $port}},
    "workers": [worker.LocalWorker("here")], "change_source": [changes.PBChangeSource()],
    "schedulers": [schedulers.AnyBranchScheduler(name="all", builderNames=["greet"])],
    "builders": [util.BuilderConfig(name="greet", workernames=["here"],
                                    factory=util.BuildFactory([steps.ShellCommand(command=["echo", "hello"])]))],
}
PY
buildbot upgrade-master master
has_tables 25
buildbot start --nodaemon master &
for _ in $(seq 120); do grep -qs 'BuildMaster is running' master/twistd.log && break; sleep 1; done
buildbot sendchange --master "127.0.0.1:$port" --auth change:changepw --who ada --branch main README
for _ in $(seq 120); do [ "$(sql -c 'SELECT results FROM builds')" = 0 ] && break; sleep 1; done
[ "$(sql -c 'SELECT results FROM builds')" = 0 ]
! grep -i 'psycopg2\.' master/twistd.log
