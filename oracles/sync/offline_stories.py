"""Transactions of one offline user over tables with foreign keys and unique values. They must arrive as they were made."""

TABLES = """CREATE TABLE list (id int PRIMARY KEY, name text UNIQUE, note text DEFAULT 'none', first int);
CREATE TABLE task (id int PRIMARY KEY, list int REFERENCES list ON DELETE CASCADE, parent int REFERENCES task,
  likes int DEFAULT 0, a int, b int, CHECK (a < b));
ALTER TABLE list ADD FOREIGN KEY (first) REFERENCES task DEFERRABLE INITIALLY DEFERRED"""
ON_THE_SERVER = [
    "ALTER TABLE list SET (sync = true); ALTER TABLE task SET (sync = true, sync_counters = 'likes')",
    "INSERT INTO list VALUES (1, 'home', 'old'), (2, 'work', 'old')",
    "INSERT INTO task VALUES (1, 1, NULL, 5, 1, 2), (2, 2, NULL, 5, 1, 2)",
]
ROWS = "SELECT 'list', l::text FROM list l UNION ALL SELECT 'task', t::text FROM task t"
# Each text is one transaction. The replica goes online at each None, and at the end.
STORIES = {
    "a key is used again": ["DELETE FROM task WHERE id = 1", "INSERT INTO task (id, list) VALUES (1, 1)"],
    "NULL instead of the default": ["INSERT INTO list VALUES (3, 'shop', NULL)"],
    "an old row points to a new one": [
        "UPDATE task SET likes = 1 WHERE id = 2",
        "INSERT INTO list VALUES (4, 'trip')",
        "UPDATE task SET list = 4 WHERE id = 2",
    ],
    "the same in one transaction": [
        "UPDATE task SET likes = 2 WHERE id = 2; INSERT INTO list VALUES (5, 'car'); UPDATE task SET list = 5 WHERE id = 2"
    ],
    "a parent is edited after its child was made, in one transaction": [
        "INSERT INTO list VALUES (6, 'new'); INSERT INTO task (id, list) VALUES (6, 6); UPDATE list SET name = 'garden' WHERE id = 6"
    ],
    "a tree in one statement": [
        "INSERT INTO task (id, parent) VALUES (13, NULL), (12, 13), (11, 12), (10, 11), (14, 10)"
    ],
    "a tree is deleted": [None, "DELETE FROM task WHERE id >= 10"],
    "a child moves, and its parent is deleted": [
        "INSERT INTO list VALUES (7, 'old'); INSERT INTO task (id, list) VALUES (7, 7)",
        None,
        "UPDATE task SET list = 1 WHERE id = 7; DELETE FROM list WHERE id = 7",
    ],
    "a parent is replaced": [
        "INSERT INTO list VALUES (8, 'box'); INSERT INTO task (id, list) VALUES (8, 8)",
        None,
        "DELETE FROM list WHERE id = 8; INSERT INTO list VALUES (8, 'box'); INSERT INTO task (id, list) VALUES (8, 8)",
    ],
    "a unique name moves to a new row": [
        "UPDATE list SET name = 'former' WHERE id = 2; INSERT INTO list VALUES (0, 'work')"
    ],
    "two names are exchanged in three steps": [
        "UPDATE list SET name = NULL WHERE id = 1",
        "UPDATE list SET name = 'home' WHERE id = 3",
        "UPDATE list SET name = 'shop' WHERE id = 1",
    ],
    "a parent and its first child point to each other": [
        "INSERT INTO list VALUES (9, 'pair'); INSERT INTO task (id, list) VALUES (9, 9); UPDATE list SET first = 9 WHERE id = 9"
    ],
    "a deferred key: the row comes before the one it points to": [
        "INSERT INTO list VALUES (30, 'early', 'long text', 30); INSERT INTO task (id, list) VALUES (30, 30)"
    ],
    "a child is written first by one statement": [
        "WITH t AS (INSERT INTO task (id, list) VALUES (31, 31)) INSERT INTO list VALUES (31, 'both')"
    ],
    "places are shifted": [
        "INSERT INTO list (id, name) SELECT 40 + g, g FROM generate_series(1, 6) g",
        None,
        "UPDATE list SET name = name::int + 1 WHERE id > 40",
    ],
    "a counter becomes NULL, and a number again": [
        "UPDATE task SET likes = NULL WHERE id = 2",
        "UPDATE task SET likes = 3 WHERE id = 2",
    ],
    "a savepoint": [
        "BEGIN; UPDATE task SET a = 10, b = 20 WHERE id = 2; SAVEPOINT s; DELETE FROM task WHERE id = 2; ROLLBACK TO s; COMMIT"
    ],
    "a chain of 20 in one statement, parents first": [
        "INSERT INTO task (id, parent) SELECT g, nullif(g - 1, 99) FROM generate_series(100, 119) g"
    ],
    "a chain of 12 is deleted by one statement": [
        *(f"INSERT INTO task (id, parent) VALUES ({g}, nullif({g - 1}, 199))" for g in range(200, 212)),
        None,
        "DELETE FROM task WHERE id >= 200",
    ],
    "a chain of 8 in one statement, children first": [
        "INSERT INTO task (id, parent) SELECT g, nullif(g + 1, 308) FROM generate_series(300, 307) g"
    ],
    "a deferred key, and 260 rows before the one it points to": [
        "INSERT INTO list VALUES (60, 'import', NULL, 1260); INSERT INTO task (id, list) SELECT g, 60 FROM generate_series(1000, 1259) g; INSERT INTO task (id) VALUES (1260)"
    ],
}
