"""End users: their tokens, what their restricted sessions can do, and their budgets.

    python -m end_users --ndb PATH [--only PART …] [--cores 2] [--requests 5000] [--flood-seconds 0]

attacks     planted plans, what routines leave behind, and ways around a budget
costs       the limits on CPU time and large commits hold, and hidden large values cost a reader nothing
limits      short requests whose parameters, work or results are huge
growth      each kind of large value goes through each operator that can repeat it, under a small budget
requests    hostile frames, JSON bodies, cursors, WebSockets, pushes and readers of streams
definitions what policies, defaults and routines can do, and what a client cannot make them do
hidden      serialization failures and the runs of live queries do not depend on the values of hidden rows
failures    a policy or a view that fails shows nothing about hidden rows, and grants nothing
exclusions  an exclusion constraint blocks only conflicting rows, and holds among racing writers
damage      awkward values, pushes and commits of one subject leave dumps and the others' rows and reads intact
twins       hidden rows and masked values decide no order of rows and no error
exhaustion  no expression of a client is evaluated for a hidden row, where it could reach a limit
sizes       large and awkward values stop no background job, no reader of a stream and no dump
tokens      tokens that PyJWT has signed, forged ones, rotated keys, expiry, login sessions
jobs        schedules and async triggers have their owner's budget
pushes      a push gets past no constraint, and loses no change when its token ends
lookups     a forged reference gains nothing from trusted triggers, checks and views
lists       every statement of the grammar, every catalog relation and function, closed objects, detours
subjects    two subjects of one role in random requests over every way in, against a model
budgets     each limit holds, and only for the subject that reaches it
state       stored replies, the state of sync, log lines, replica ids, enum labels, the model calls of EMBED columns
crowds      the subjects of one role take neither the sync positions of each other nor the share of another role
stalls      locked and failing rows of one subject do not stop EMBED columns, or triggers that follow the guide
views       rows for which an incremental view fails are refused, or leave only their keys stale
floods      one subject floods the server, and the p99 of another at most doubles; needs an idle machine
lasting     definitions survive kill -9, a dump and a template

`python -m end_users.cluster` tests them in a cluster. `python -m end_users.hostile` runs the attacks as a plain role too.
The last line says "end_users: N passed N failed".
"""
