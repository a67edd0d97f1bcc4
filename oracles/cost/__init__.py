"""The oracle of cost: finds statements for which NodeDB examines far more rows than PostgreSQL.

It draws schemas, and statements of the kinds that ORMs send. Both servers run each statement in a transaction that is
rolled back. Their answers must be equal. A statement is flagged if NodeDB examines more than 20 times PostgreSQL's rows
plus 1,000 for each shard. A statement for which PostgreSQL itself examines over a tenth of a table is left out.

A run fails on a different answer, or if it flags a kind that docs/reference/cost.md does not list. With --share-max,
the share of flagged statements decides instead of that list.
"""
