"""The REST interface, which speaks PostgREST's protocol.

    python -m rest --ndb PATH [--only PART …] [--cores 2] [--seed 1] [--requests 2000]

requests     random calls of supabase-js equal the SQL that they stand for on PostgreSQL, and use each method and option
             of its `from` and `rpc`. NODE_PATH must lead to the packages of `package.json`.
conformance  statuses, headers and errors are those of PostgREST's reference
python       a script for Python's `postgrest`, with the tokens of end users
attack       a hostile client gains nothing
lasting      concurrent writes that were acknowledged survive kill -9
large        300,000 rows: pages, counts, embedding and the budget

The last line says "rest: N passed N failed".
"""
