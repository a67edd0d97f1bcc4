"""The oracle of cost: finds statements for which NodeDB examines far more rows than PostgreSQL.

It draws schemas, and statements of the kinds that ORMs send. Both servers run each statement in a transaction that is
rolled back. Their answers must be equal. A statement is flagged if NodeDB examines more than four times PostgreSQL's
rows plus 50 for each shard. A statement for which PostgreSQL itself examines over a quarter of a table is left out, because
a scan of the table would pass.

A run fails on a different answer, or if it flags a larger share than --share-max. It also fails on a cliff whose kind
docs/reference/cost.md does not list. A cliff examines over 20 times PostgreSQL's rows plus 1,000 for each shard.
"""
