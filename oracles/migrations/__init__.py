"""Migrations, schema plans and copies of databases.

pairs      plans between random schemas of `combinations` give the wanted dump, and their grades and counts hold
plans      written cases for what those schemas lack, for consent and for renames
owner      a role that is no superuser plans and migrates
changes    two written schemas in which every object differs in place, in both directions
indirect   changes that need steps for other objects: keys of histories, models, bounds of partitions, sequences
special    plans on cold tables and on the tables of peers give the rows and the counts of ordinary tables
objects    every kind of object is created from nothing, and removed again
writers    harmless steps on a large table do not keep a writer waiting
ledger     the rules of `ndb migrate`
session    the parts of a migration share their settings
kills      with killed runners, a killed server and two runners at once, each file is applied once
keys       a backfill updates each row once, with every kind of key
ranges     its position, its rate, and what it does after errors, deadlocks and changes of its file
backfill   under writes and with five kills, a backfill and then a plan leave every row right, and no writer waits long
phases     a plan with a backfill keeps all that belongs to its table, continues after a kill, and cleans up after a failure
obstacles  where a backfill is impossible, the plan blocks and says why
meanwhile  the switch undoes no write and no definition of another session
saved      the switch of a saved plan fails if it would undo a change of the schema
order      columns keep their order, or get the declared one
stale      shadow columns are not used after their trigger was disabled or dropped
replica    a table of a sync subscription gets no shadow columns
rights     a backfill runs no code of a table's owner with the privileges of the runner
conversions  random tables get other types and volatile defaults under writes, and equal a copy that was rewritten
templates  a copy of a database in use is consistent, and its streams and consumers work
"""
