"""Statements that create and change triggers. What a trigger does never depends on the order of rows.

A body names columns and tables as text. After a rename it fails, or finds another object of that name, on both servers.
"""

from .connection import literal, quote
from .draw import NothingFits, listed
from .firings import logged
from .schema import TYPES
from .writes import write_view

EVENTS = ["INSERT", "UPDATE", "DELETE"]
PASS = "IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW;"


def create(draw, relation, firing, clauses, body, kind="TRIGGER", is_definer=False):
    """A function with this body, and its trigger. `firing` is the timing with the events."""
    function = draw.new_relation("function").beside(draw.numbered("fire"))
    security = " SECURITY DEFINER SET search_path = public, pg_temp" if is_definer else ""
    # Triggers fire in the order of their names, which is not the order of their creation.
    name = draw.numbered(draw.choice("abc"))
    if kind == "TRIGGER" and draw.chance(0.1):
        kind, name = "OR REPLACE TRIGGER", draw.choice([name, *(n for r, n in draw.schema.triggers if r is relation)])
    return (
        f"CREATE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql{security} AS $body$ BEGIN {body} END $body$; "
        f"CREATE {kind} {quote(name)} {firing} ON {relation.sql} {clauses} "
        f"EXECUTE FUNCTION {function}({draw.maybe(literal(draw.names(1)[0]))})"
    )


def some_events(draw):
    return draw.sample(EVENTS, draw.choice([1, 2, 2, 3, 3]))


def listed_events(draw, table, events):
    """UPDATE sometimes gets a list of columns.

    It has no generated column. In PostgreSQL every update changes these if the table has a BEFORE UPDATE row trigger.
    """

    def event(name):
        if name == "UPDATE" and draw.chance(0.3):
            return f"UPDATE OF {listed(draw.some(draw.columns(table, fields=False, written=True), 2))}"
        return name

    return " OR ".join(map(event, events))


def row_condition(draw, table, events):
    """A condition over a row that all of these events have, or None."""
    rows = [row for row, event in (("OLD.", "INSERT"), ("NEW.", "DELETE")) if event not in events]
    if len(rows) == 2 and draw.chance(0.5):
        column = draw.column(table, fields=False, ordered=True, written=True)
        return f"OLD.{column.sql} IS DISTINCT FROM NEW.{column.sql}"
    return draw.condition(table, draw.choice(rows), fields=False, written=True) if rows else None


def each_row(draw, table, events):
    condition = draw.chance(0.4) and row_condition(draw, table, events)
    return "FOR EACH ROW" + (f" WHEN ({condition})" if condition else "")


def row_trigger(draw):
    table, events = draw.table(), some_events(draw)
    firing = f"{draw.choice(['BEFORE', 'AFTER'])} {listed_events(draw, table, events)}"
    return create(
        draw,
        table,
        firing,
        each_row(draw, table, events),
        f"{logged('OLD', 'NEW')} {PASS}",
        is_definer=draw.chance(0.3),
    )


def changing_trigger(draw):
    """It changes, skips or rejects rows. With assignments alone, NodeDB makes it part of an UPDATE."""
    table, events = draw.table(), draw.some(EVENTS[:2], 2)
    column = draw.column(table, fields=False, written=True)
    values = [
        draw.value(column),
        f"OLD.{column.sql}",
        (TYPES[column.type].function or "{}").format(f"NEW.{column.sql}"),
    ]
    action = draw.choice([f"NEW.{column.sql} := {draw.choice(values)};"] * 4 + ["RETURN NULL;", "RAISE 'rejected';"])
    if draw.chance(0.4) or not action.startswith("NEW"):
        action = f"IF {row_condition(draw, table, events)} THEN {action} END IF;"
    return create(
        draw,
        table,
        f"BEFORE {listed_events(draw, table, events)}",
        each_row(draw, table, events),
        f"{action} RETURN NEW;",
    )


def writing_trigger(draw):
    """It writes another table, whose triggers write no further one. Its errors do not show rows to the guest."""
    table, events = draw.table(), some_events(draw)
    other = draw.pick(t for t in draw.schema.tables if t is not table)
    target = draw.column(other, fields=False, ordered=True, written=True)
    source = draw.matching(target, table).sql
    value = f"coalesce(NEW.{source}, OLD.{source})"
    write = draw.choice(
        [
            f"INSERT INTO {other.sql} ({target.sql}) VALUES ({value})",
            f"DELETE FROM {other.sql} AS o WHERE o.{target.sql} = {value}",
        ]
    )
    body = (
        f"IF pg_trigger_depth() = 1 THEN {write}; END IF; RETURN NULL; "
        "EXCEPTION WHEN integrity_constraint_violation THEN RAISE 'rejected';"
    )
    # After a referential action, PostgreSQL 15 would run any other function as the caller, and NodeDB as the owner.
    return create(
        draw,
        table,
        f"AFTER {listed_events(draw, table, events)}",
        each_row(draw, table, events),
        body,
        is_definer=draw.chance(0.5) or events != ["INSERT"],
    )


def statement_trigger(draw):
    relation = draw.pick(draw.schema.tables * 2 + draw.schema.views)
    events = some_events(draw) + ["TRUNCATE"] * (relation.kind != "view" and draw.chance(0.7))
    firing = f"{draw.choice(['BEFORE', 'AFTER'])} {listed_events(draw, relation, events)}"
    return create(draw, relation, firing, "FOR EACH STATEMENT", f"{logged(None, None)} RETURN NULL;")


def transition_trigger(draw):
    table, event = draw.table(), draw.choice(EVENTS)
    ages = draw.some([age for age, without in (("OLD", "INSERT"), ("NEW", "DELETE")) if event != without], 2)
    names = dict(zip(ages, map(quote, draw.names(2))))
    body = " ".join(
        logged(*("r.*" if age == at else None for at in ("OLD", "NEW")), f" FROM {name} AS r")
        for age, name in names.items()
    )
    referencing = " ".join(f"{age} TABLE AS {name}" for age, name in names.items())
    level = draw.choice(["STATEMENT", "STATEMENT", "ROW"])
    return create(draw, table, f"AFTER {event}", f"REFERENCING {referencing} FOR EACH {level}", f"{body} RETURN NULL;")


def constraint_trigger(draw):
    table, events = draw.table(), some_events(draw)
    timing = draw.choice(["", "DEFERRABLE ", "DEFERRABLE INITIALLY DEFERRED ", "DEFERRABLE INITIALLY DEFERRED "])
    check = draw.maybe(f"IF {draw.condition(table, 'NEW.', fields=False)} THEN RAISE 'rejected'; END IF; ", 0.3)
    return create(
        draw,
        table,
        f"AFTER {listed_events(draw, table, events)}",
        timing + each_row(draw, table, events),
        f"{check}{logged('OLD', 'NEW')} RETURN NULL;",
        "CONSTRAINT TRIGGER",
    )


def instead_trigger(draw):
    """A write follows at once, because few statements write views."""
    view = draw.pick(draw.schema.views)
    skip = draw.maybe(f"IF {draw.condition(view, 'NEW.')} THEN RETURN NULL; END IF; ", 0.3)
    trigger = create(
        draw,
        view,
        f"INSTEAD OF {' OR '.join(some_events(draw))}",
        "FOR EACH ROW",
        f"{logged('OLD', 'NEW')} {skip}{PASS}",
        is_definer=draw.chance(0.3),
    )
    return f"{trigger}; {write_view(draw, view)}"


def table_trigger(draw):
    kinds = [
        row_trigger,
        row_trigger,
        changing_trigger,
        changing_trigger,
        writing_trigger,
        statement_trigger,
        transition_trigger,
        constraint_trigger,
    ]
    return draw.choice(kinds)(draw)


def switch_trigger(draw):
    """Not ALL, which includes the foreign keys and so needs a superuser."""
    table, name = draw.pick((r, name) for r, name in draw.schema.triggers if r.kind != "view")
    if draw.chance(0.4):
        return f"ALTER TABLE {table.sql} ENABLE {draw.choice(['REPLICA', 'ALWAYS'])} TRIGGER {quote(name)}"
    return f"ALTER TABLE {table.sql} {draw.choice(['DISABLE', 'ENABLE'])} TRIGGER {draw.choice([quote(name), 'USER'])}"


def rename_trigger(draw):
    relation, name = draw.pick(draw.schema.triggers)
    # PostgreSQL refuses to rename a partition's copy of a trigger, with XX000.
    if any(other is not relation and other.is_partitioned and own == name for other, own in draw.schema.triggers):
        raise NothingFits
    return f"ALTER TRIGGER {quote(name)} ON {relation.sql} RENAME TO {quote(draw.numbered(draw.choice('abc')))}"


def drop_trigger(draw):
    relation, name = draw.pick(draw.schema.triggers)
    return f"DROP TRIGGER {quote(name)} ON {relation.sql}"


def replace_trigger_function(draw):
    """Cached plans must notice, also those that contain the old body."""
    function = draw.pick(r for r in draw.schema.routines if r.kind == "fire")
    return (
        f"CREATE OR REPLACE FUNCTION {function.sql}() RETURNS trigger LANGUAGE plpgsql "
        f"AS $body$ BEGIN {draw.maybe(logged('OLD', 'NEW'), 0.7)} {PASS} END $body$"
    )
