"""Random programs of triggers and functions, on NodeDB and on PostgreSQL.

A program defines tables, trigger functions and triggers, and then writes. After each statement both servers must have
given the same result or SQLSTATE, and must have the same rows and the same log of firings.

The order in which a statement finds its rows is not defined. So a program is of one of two kinds. In an ordered one, every
statement has a defined order, triggers see and change other rows, and the logs must agree line by line. In the other kind
statements change many rows, a trigger looks only at its own row, and the logs are compared as multisets.
"""

import argparse
import random
import sys
import tempfile

import psycopg

from testbed.server import Server

TABLES = ("parent", "child", "other")
EVENTS = ("INSERT", "UPDATE", "DELETE")
KEYS = 6
TWICE = {"21000", "27000"}

FUNCTIONS = """
CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql IMMUTABLE RETURN n * 2 % 17;
CREATE FUNCTION noted(n int) RETURNS int LANGUAGE plpgsql AS $$
BEGIN INSERT INTO log (line) VALUES ('noted ' || coalesce(n, -1)); RETURN n; END $$;
"""
LOG = (
    "INSERT INTO log (line) VALUES (concat_ws(' ', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, TG_ARGV[0], "
    "pg_trigger_depth(), {}));"
)


class Program:
    """The statements of one seed. Each is a pair of texts, for NodeDB and for PostgreSQL."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.is_ordered = self.random.random() < 0.7
        self.triggers = []
        self.has_unique_a = False

    def pick(self, *choices):
        return self.random.choice(choices)

    def chance(self, share):
        return self.random.random() < share

    def key(self):
        return self.random.randrange(KEYS)

    def value(self):
        return self.pick("NULL", *map(str, range(10)))

    def tables(self):
        action = self.pick("CASCADE", "CASCADE", "SET NULL", "NO ACTION")
        constraints = {
            "parent": self.pick("", ", CHECK (a < 14)") if self.is_ordered else "",
            # One child per parent keeps the order of a cascade defined.
            "child": f", UNIQUE (b), FOREIGN KEY (b) REFERENCES parent ON DELETE {action} ON UPDATE {action}",
            "other": self.pick("", ", UNIQUE (a)") if self.is_ordered else "",
        }
        if not self.is_ordered:
            constraints["child"] = ""
        self.has_unique_a = bool(constraints["other"])
        for name in TABLES:
            text = f"CREATE TABLE {name} (id int PRIMARY KEY, a int, b int, g int GENERATED ALWAYS AS (a + 1) STORED{constraints[name]})"
            yield text + self.pick("", "", " WITH (engine = 'columnar')"), text
        for text in (
            "CREATE TABLE log (n serial, line text); CREATE TABLE total (n int); INSERT INTO total VALUES (0)",
            "CREATE VIEW shown AS SELECT id, a, b FROM other",
            FUNCTIONS,
        ):
            yield text, text

    def step(self, table, is_row):
        """A statement of a trigger function."""
        local = [
            "NEW.a := twice(coalesce(NEW.a, 1));",
            "IF NEW.a IS DISTINCT FROM OLD.a THEN NEW.a := NEW.a + 1; ELSIF OLD.a > 4 THEN NEW.a := 0; END IF;",
            f"IF coalesce(NEW.a, OLD.a) = {self.value()} THEN RETURN NULL; END IF;",
            f"IF coalesce(NEW.a, OLD.a) = {self.value()} THEN RAISE check_violation; END IF;",
        ]
        target = self.pick(*TABLES)
        shared = [
            LOG.format(
                f"(SELECT count(*) || '/' || coalesce(sum(a), 0) FROM {table if table != 'shown' else 'other'})"
            ),
            "UPDATE total SET n = n * 3 % 1000 + 1;",
            f"IF pg_trigger_depth() < 3 THEN UPDATE {target} SET a = twice(a) WHERE id = {self.key()}; END IF;",
            f"IF pg_trigger_depth() < 2 THEN DELETE FROM {target} WHERE id = {self.key()}; END IF;",
            f"IF pg_trigger_depth() < 3 THEN BEGIN INSERT INTO {target} (id, a) VALUES ({self.key()}, {self.value()}); "
            f"EXCEPTION WHEN unique_violation THEN {LOG.format('SQLSTATE')} END; END IF;",
        ]
        choices = (local if is_row else []) + (shared if self.is_ordered else [])
        return self.pick(*choices) if choices else ""

    def trigger(self, number):
        table, is_row = self.pick(*TABLES), self.chance(0.7)
        timing, events = self.pick("BEFORE", "AFTER"), self.random.sample(EVENTS, self.pick(1, 1, 2, 3))
        name, kind, clauses, rows = f"t{self.pick(*'abc')}{number}", "TRIGGER", "", "OLD, NEW"
        steps = [self.step(table, is_row) for _ in range(self.pick(0, 1, 1, 2))]
        if self.chance(0.1):
            table, is_row, timing = "shown", True, "INSTEAD OF"
            steps = ["IF TG_OP = 'DELETE' THEN DELETE FROM other WHERE id = OLD.id; ELSE NEW.b := 7; END IF;"]
        elif timing == "AFTER" and is_row and self.chance(0.25):
            kind, clauses = "CONSTRAINT TRIGGER", self.pick("DEFERRABLE INITIALLY DEFERRED", "DEFERRABLE")
            # A deferred trigger starts at depth 1 again, so the depth does not end a cycle.
            steps = ["IF (SELECT count(*) FROM log) < 100 THEN", *steps, "END IF;"]
        elif timing == "AFTER" and len(events) == 1 and self.chance(0.5):
            side = {"INSERT": "NEW", "DELETE": "OLD"}.get(events[0], self.pick("OLD", "NEW"))
            clauses, rows = (
                f"REFERENCING {side} TABLE AS rows",
                "(SELECT string_agg(r::text, '' ORDER BY r::text) FROM rows r)",
            )
        elif not is_row and self.chance(0.3):
            events.append("TRUNCATE")
        condition = ""
        if is_row and table != "shown" and self.chance(0.3):
            sides = [side for side, absent in (("OLD", "INSERT"), ("NEW", "DELETE")) if absent not in events]
            condition = f"WHEN ({self.pick(*sides)}.a > {self.key()})" if sides else ""
        if table != "shown" and "REFERENCING" not in clauses and self.chance(0.25):
            events = [f"UPDATE OF {self.pick('a', 'b', 'id')}" if event == "UPDATE" else event for event in events]
        body = f"{LOG.format(rows)} {' '.join(steps)} IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW;"
        if events == ["UPDATE"] and is_row and timing == "BEFORE" and self.chance(0.7):
            # Only expressions, which become part of the statement.
            body = f"IF NEW.a > {self.key()} THEN NEW.a := OLD.a - 1; RETURN NEW; END IF; NEW.a := twice(NEW.a); RETURN NEW;"
        self.triggers.append((name, table))
        return (
            f"CREATE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body} END $$; "
            f"CREATE {kind} {name} {timing} {' OR '.join(events)} ON {table} {clauses} "
            f"FOR EACH {'ROW' if is_row else 'STATEMENT'} {condition} EXECUTE FUNCTION f{number}('x{number}')"
        )

    def write(self):
        table = self.pick(*TABLES, *TABLES, "shown")
        keys = [self.key() for _ in range(self.pick(1, 1, 2, 3))]
        rows = [f"({key}, {self.value()}, {self.pick('NULL', self.key())})" for key in keys]
        where = (
            f"id = {self.key()}" if self.is_ordered else self.pick("true", f"a > {self.key()}", f"id <> {self.key()}")
        )
        change = self.pick(f"a = {self.value()}", "a = a + 1", f"b = {self.key()}", "a = noted(a)")
        if self.is_ordered and self.chance(0.15):
            change = f"id = {self.key()}"
        returning = self.pick("", " RETURNING *")
        insert = f"INSERT INTO {table} (id, a, b) VALUES {', '.join(rows)}"
        # Without row triggers, NodeDB checks a unique value after all rows, and PostgreSQL after each.
        upsert = (
            f"INSERT INTO {table} (id, a, b) VALUES {rows[0]}" if table == "other" and self.has_unique_a else insert
        )
        choices = [
            insert,
            insert,
            f"UPDATE {table} SET {change} WHERE {where}",
            f"UPDATE {table} SET {change} WHERE {where}",
        ]
        choices = [text + returning for text in choices + [f"DELETE FROM {table} WHERE {where}"]]
        if table != "shown":
            choices += [
                f"{insert} ON CONFLICT DO NOTHING{returning}",
                f"{upsert} ON CONFLICT (id) DO UPDATE SET a = excluded.a + {table}.a{returning}",
                f"MERGE INTO {table} t USING (VALUES ({self.key()}, {self.key()})) s (id, a) ON t.id = s.id "
                "WHEN MATCHED AND s.a < 2 THEN DELETE WHEN MATCHED THEN UPDATE SET a = s.a "
                "WHEN NOT MATCHED THEN INSERT (id, a) VALUES (s.id, s.a)",
            ]
        return self.pick(*choices)

    def statements(self):
        yield from self.tables()
        texts = [f"INSERT INTO {table} (id, a, b) VALUES (1, 1, 1), (2, 5, 2), (4, 8, NULL)" for table in TABLES]
        texts += [self.trigger(number) for number in range(self.pick(2, 4, 7))]
        for _ in range(10):
            name, table = self.pick(*self.triggers)
            if self.chance(0.2):
                middle = self.pick("SET CONSTRAINTS ALL DEFERRED", "SET CONSTRAINTS ALL IMMEDIATE", "ROLLBACK TO s")
                texts += ["BEGIN", self.write(), "SAVEPOINT s", self.write(), middle, self.write(), "COMMIT"]
            elif self.chance(0.05) and table != "shown":
                texts.append(f"ALTER TABLE {table} {self.pick('DISABLE', 'ENABLE')} TRIGGER {name}")
            elif self.chance(0.04):
                texts.append(f"TRUNCATE {self.pick(*TABLES)} CASCADE")
            else:
                texts.append(self.write())
        yield from ((text, text) for text in texts)


def outcome(connection, text):
    """The command tag with the sorted rows, or the SQLSTATE."""
    try:
        cursor = connection.execute(text.encode(), prepare=False)
    except psycopg.Error as error:
        return error.sqlstate, str(error)
    return (cursor.statusmessage, sorted(cursor.fetchall(), key=repr) if cursor.description else None), ""


def state(connection, is_ordered):
    """All rows, and the log."""
    cursor = connection.execute("; ".join(f"TABLE {table}" for table in (*TABLES, "total", "log")), prepare=False)
    *tables, log = [sorted(result.fetchall(), key=lambda row: row[0]) for result in cursor.results()]
    lines = [f"{name} {row}" for name, rows in zip((*TABLES, "total"), tables) for row in rows]
    lines += [line for _, line in log]
    return lines if is_ordered else sorted(lines)


def difference(seed, connections):
    """Runs one program. Returns its text up to the first difference, or None."""
    program, played = Program(seed), []
    for connection in connections:
        connection.execute("DROP SCHEMA IF EXISTS programs CASCADE; CREATE SCHEMA programs; SET search_path = programs")
        connection.execute("SET statement_timeout = '60s'")
    for texts in program.statements():
        played.append(texts[0] + ";")
        (own, message), (expected, _) = (outcome(*pair) for pair in zip(connections, texts))
        # A statement that changes a row twice may violate a constraint too. Which error comes first is not defined.
        codes = {own, expected} if isinstance(own, str) and isinstance(expected, str) else set()
        if codes & TWICE and all(code in TWICE or code.startswith("23") for code in codes):
            own = expected
        has_failed = connections[1].info.transaction_status == psycopg.pq.TransactionStatus.INERROR
        if own == expected and not has_failed and not texts[0].lstrip().startswith("CREATE"):
            own, expected = (state(connection, program.is_ordered) for connection in connections)
            if own != expected:
                same = next(
                    (at for at, (a, b) in enumerate(zip(own, expected)) if a != b), min(len(own), len(expected))
                )
                own, expected = own[same:], expected[same:]
        if own != expected:
            return "\n".join([*played, f"-- NodeDB:     {own} {message}", f"-- PostgreSQL: {expected}"])
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", required=True, help="the connection string of PostgreSQL")
    parser.add_argument("--seed", type=int, default=1, help="that of the first program")
    parser.add_argument("--programs", type=int, default=100)
    parser.add_argument("--cores", type=int, default=2)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        server = Server(arguments.ndb, f"{folder}/data", arguments.cores)
        try:
            targets = (server.url(), arguments.ref)
            failed = 0
            for seed in range(arguments.seed, arguments.seed + arguments.programs):
                # A backend of PostgreSQL gets slower with each function that it has compiled.
                connections = [psycopg.connect(target, autocommit=True, sslmode="disable") for target in targets]
                found = difference(seed, connections)
                for connection in connections:
                    connection.close()
                if found:
                    failed += 1
                    print(f"-- seed {seed}\n{found}\n", flush=True)
        finally:
            server.kill()
    print(f"triggers: {arguments.programs} programs from seed {arguments.seed}, {failed} with a difference")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
