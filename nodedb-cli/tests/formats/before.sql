-- What the data directory holds in its checkpoints.
CREATE TABLE measured (at INT, host TEXT, note TEXT, load DOUBLE PRECISION) WITH (engine = 'columnar');
INSERT INTO measured
SELECT i, 'host ' || i % 37, CASE WHEN i % 50 = 1 THEN repeat('n', i % 3 * 200) END, i % 1000 / 8.0
FROM generate_series(1, 20000) AS g(i);

CREATE TABLE people (
    id BIGINT PRIMARY KEY,
    name TEXT NOT NULL,
    mail TEXT UNIQUE,
    gone TEXT,
    born DATE,
    active BOOLEAN DEFAULT true,
    CHECK (id > 0)
);
CREATE TABLE notes (
    id INT,
    part SMALLINT,
    owner BIGINT REFERENCES people (id) ON DELETE CASCADE,
    body TEXT,
    place GEOGRAPHY(POINT),
    meaning VECTOR(3),
    more JSONB,
    amount NUMERIC(12, 2),
    size REAL,
    weight DOUBLE PRECISION,
    raw BYTEA,
    code UUID,
    since TIMESTAMP,
    until TIMESTAMPTZ,
    lasts INTERVAL,
    PRIMARY KEY (id, part)
);
CREATE TABLE events (id BIGSERIAL PRIMARY KEY, what TEXT);
CREATE TABLE plain (x INT, y TEXT);
CREATE SEQUENCE tickets START 100 INCREMENT 5;
CREATE CHANGE STREAM event_changes ON events;

INSERT INTO people (id, name, mail, gone, born)
SELECT i, 'person ' || i, CASE WHEN i % 7 > 0 THEN 'p' || i || '@example.com' END, repeat('gone ', i % 9),
       DATE '1950-01-01' + i
FROM generate_series(1, 700) AS g(i);
INSERT INTO notes
SELECT i, (i % 3)::SMALLINT, i % 700 + 1,
       repeat('a note about ' || CASE i % 4 WHEN 0 THEN 'rivers' WHEN 1 THEN 'kernels' WHEN 2 THEN 'memory' ELSE 'profilers' END || ' ', i % 40 + 1),
       ST_Point(i % 360 - 180, i % 180 - 90)::GEOGRAPHY,
       ('[' || i % 10 || ',' || i % 7 || ',1]')::VECTOR(3),
       ('{"n": ' || i || ', "tags": ["a", "b"]}')::JSONB,
       i * 1.25, i / 4.0, i / 8.0, '\xdeadbeef'::BYTEA,
       '00000000-0000-4000-8000-000000000001'::UUID,
       TIMESTAMP '2024-02-29 12:00:00' + i * INTERVAL '1 hour',
       TIMESTAMPTZ '2024-02-29 12:00:00Z' + i * INTERVAL '1 minute', i * INTERVAL '1 day'
FROM generate_series(1, 900) AS g(i);
INSERT INTO plain SELECT i, 'row ' || i FROM generate_series(1, 200) AS g(i);

CREATE INDEX people_born ON people (born DESC, name);
CREATE INDEX people_lower ON people (lower(name)) WHERE active;
CREATE UNIQUE INDEX plain_x ON plain (x);
CREATE INDEX notes_owner ON notes (owner);
CREATE INDEX notes_body ON notes USING fulltext (body) WITH (analyzer = 'english');
CREATE INDEX notes_place ON notes USING rtree (place);
CREATE INDEX notes_meaning ON notes USING hnsw (meaning vector_cosine_ops);

ALTER TABLE people DROP COLUMN gone;
ALTER TABLE people ADD COLUMN level INT DEFAULT 3;
CREATE VIEW adults AS SELECT id, name, level FROM people WHERE born < DATE '1955-01-01';
SELECT nextval('tickets'), nextval('tickets');
DELETE FROM people WHERE id % 10 = 3;
UPDATE notes SET body = 'a changed note' WHERE id % 50 = 0;
-- These come last: a backup has the changes of streams only from its first segment of the log on.
INSERT INTO events (what) SELECT 'event ' || i FROM generate_series(1, 20) AS g(i);
