"""The table of statements that rounds are made of."""

from collections.abc import Callable
from dataclasses import dataclass

from . import definitions, objects, queries, triggers, writes
from .connection import GUEST, OWNER, SUPERUSER
from .draw import NothingFits, Statement


@dataclass
class Kind:
    make: Callable
    weight: float
    roles: tuple = (OWNER,)
    # It creates or resets a stream, so the table's streams are checked right before and after it.
    may_reset: bool = False

    @property
    def changes_schema(self):
        return self.make.__module__ not in (queries.__name__, writes.__name__)


BOTH = (OWNER, OWNER, GUEST)

STATEMENTS = [
    Kind(definitions.create_table, 1),
    Kind(definitions.create_partitioned_table, 0.7),
    Kind(definitions.create_table_as, 0.5),
    Kind(definitions.create_table_like, 0.7),
    Kind(definitions.drop_table, 0.3),
    Kind(definitions.rename_table, 1),
    Kind(definitions.truncate, 0.7),
    Kind(definitions.add_column, 2, may_reset=True),
    Kind(definitions.add_serial_column, 0.7, may_reset=True),
    Kind(definitions.add_generated_column, 1, may_reset=True),
    Kind(definitions.drop_expression, 1),
    Kind(definitions.add_expiry, 0.7, may_reset=True),
    Kind(definitions.change_ttl, 1),
    Kind(definitions.change_sharding, 1.5, may_reset=True),
    Kind(definitions.require_field, 2, may_reset=True),
    Kind(definitions.drop_column, 2, may_reset=True),
    Kind(definitions.rename_column, 2, may_reset=True),
    Kind(definitions.change_type, 2, may_reset=True),
    Kind(definitions.change_column, 1.5),
    Kind(definitions.add_check, 1.5),
    Kind(definitions.add_key, 1.5, may_reset=True),
    Kind(definitions.add_foreign_key, 2),
    Kind(definitions.add_referring_column, 3, may_reset=True),
    Kind(definitions.refer_to_partitions, 3, may_reset=True),
    Kind(definitions.drop_constraint, 1),
    Kind(definitions.rename_constraint, 0.5),
    Kind(definitions.change_twice, 0.7, may_reset=True),
    Kind(definitions.create_ordered_index, 3, may_reset=True),
    Kind(definitions.create_hash_index, 0.7, may_reset=True),
    Kind(definitions.create_engine_index, 3),
    Kind(definitions.drop_index, 0.7),
    Kind(definitions.create_sequence, 0.4),
    Kind(definitions.create_view, 3),
    Kind(definitions.create_function, 1),
    Kind(definitions.create_join_view, 1),
    Kind(definitions.create_clause_view, 1),
    Kind(definitions.create_function_view, 1),
    Kind(definitions.set_view_default, 0.7),
    Kind(definitions.create_materialized_view, 0.7),
    Kind(definitions.create_incremental_view, 1.2),
    Kind(definitions.refresh, 1),
    Kind(definitions.replace_view, 1.5),
    Kind(definitions.drop_view, 0.4),
    Kind(definitions.create_policy, 2.5),
    Kind(definitions.drop_policy, 0.4),
    Kind(definitions.switch_row_security, 5),
    Kind(definitions.grant, 2),
    Kind(definitions.revoke, 0.3),
    Kind(definitions.create_stream, 1, may_reset=True),
    Kind(definitions.drop_stream, 0.2),
    Kind(definitions.comment, 0.4),
    Kind(definitions.preview, 1, BOTH),
    Kind(triggers.table_trigger, 6),
    Kind(triggers.instead_trigger, 2),
    Kind(triggers.switch_trigger, 0.8),
    Kind(triggers.rename_trigger, 0.3),
    Kind(triggers.drop_trigger, 0.3),
    Kind(triggers.replace_trigger_function, 0.4),
    Kind(objects.use_function, 3, may_reset=True),
    Kind(objects.use_aggregate, 1),
    Kind(objects.use_collation, 1, may_reset=True),
    Kind(objects.create_statistics, 0.3),
    Kind(objects.create_procedure, 1),
    Kind(objects.call_procedure, 3, (OWNER, GUEST)),
    Kind(objects.change_routine, 1),
    Kind(objects.change_user_type, 1),
    Kind(objects.use_extension, 0.8, may_reset=True),
    Kind(objects.drop_extension, 1),
    Kind(objects.refresh_concurrently, 1),
    Kind(writes.insert, 8, BOTH),
    Kind(writes.insert_document, 2, BOTH),
    Kind(writes.unset_field, 1, BOTH),
    Kind(writes.insert_select, 2, BOTH),
    Kind(writes.upsert, 3, BOTH),
    Kind(writes.upsert_all, 1.5, BOTH),
    Kind(writes.upsert_stored, 2, BOTH),
    Kind(writes.upsert_by_index, 3, BOTH),
    Kind(writes.update_by_subquery, 1, BOTH),
    Kind(writes.update_by_correlated_subquery, 1.5, BOTH),
    Kind(writes.write_current, 1, BOTH),
    Kind(writes.write_unchecked, 1.5, (SUPERUSER,)),
    Kind(writes.copy, 5, BOTH),
    Kind(writes.update, 8, BOTH),
    Kind(writes.delete, 3, BOTH),
    Kind(writes.delete_locked, 0.7, BOTH),
    Kind(writes.delete_locked_lateral, 0.4, BOTH),
    Kind(writes.block, 1.5, BOTH),
    Kind(writes.write_view, 3, BOTH),
    Kind(writes.merge, 1.5, BOTH),
    Kind(writes.merge_into_partitions, 3, BOTH),
    Kind(writes.move_row, 3, BOTH),
    Kind(writes.expire, 3),
    Kind(writes.use_sequence, 2),
    Kind(queries.without_index, 2, (OWNER, GUEST)),
    Kind(queries.query, 5, (OWNER, GUEST)),
]

# Every round starts with these, so that the others have something to work on.
OPENING = [
    *[definitions.create_table] * 3,
    *[writes.insert] * 2,
    *[triggers.table_trigger] * 2,
    *[writes.insert] * 2,
    *[definitions.grant] * 2,
    definitions.create_stream,
]


def attempt(draw, make):
    """A statement, or None if the schema has nothing for it."""
    try:
        made = make(draw)
    except NothingFits:
        return None
    return Statement(made) if isinstance(made, str) else made


def kind_of(make):
    return next(kind for kind in STATEMENTS if kind.make is make)


def random_kind(draw):
    return draw.choices(STATEMENTS, [kind.weight for kind in STATEMENTS])[0]
