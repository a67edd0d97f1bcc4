DELETE FROM lineups; DELETE FROM games; DELETE FROM players; DELETE FROM teams; DELETE FROM tickets; DELETE FROM remarks;
DELETE FROM samples; DELETE FROM other.teams; DELETE FROM inbox; DELETE FROM staff; DELETE FROM "größe";
SELECT setval('tickets_id_seq', 1, false);
INSERT INTO teams VALUES (1, 'Red'), (2, 'Blue'), (3, 'Idle');
INSERT INTO players VALUES
    (1, 'Ann', 1, 10, '{"a": {"b": 1}, "l": [5, 6]}'), (2, 'Ben', 1, 20, '{"a": null}'), (3, 'Cy, Jr.', 2, 30, NULL),
    (4, 'Di', NULL, NULL, NULL), (5, 'Ed', 2, 30, NULL);
INSERT INTO games VALUES (1, 1, 2);
INSERT INTO lineups VALUES (1, 1), (1, 3);
INSERT INTO remarks VALUES ('one', 1), ('two', 2);
INSERT INTO samples VALUES ('a b', 9007199254740993, 1.50, '2024-01-01 12:00+00', '\x01ff', '{1,NULL}', '{"z": 1,  "a": 2}', 'abc', true);
INSERT INTO other.teams VALUES (1, 'red');
INSERT INTO staff VALUES (1, 'Flo', 100);
INSERT INTO "größe" VALUES (1);
