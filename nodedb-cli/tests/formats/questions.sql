-- What the data directory answers, before and after its conversion.
SELECT count(*), sum(id), min(name), max(name), sum(level), count(mail) FROM people;
SELECT * FROM people WHERE id IN (1, 2, 101, 5001) ORDER BY id;
SELECT id FROM people WHERE mail = 'p101@example.com';
SELECT name, born FROM people ORDER BY born DESC, name LIMIT 5;
SELECT id FROM people WHERE lower(name) = 'person 77' AND active;
SELECT count(*), sum(level) FROM adults;
SELECT count(*), sum(id), sum(amount), sum(size), sum(weight), min(since), max(until) FROM notes;
SELECT * FROM notes WHERE id IN (3, 50, 899, 9001) ORDER BY id;
SELECT count(*), sum(id) FROM notes WHERE owner BETWEEN 10 AND 300;
SELECT count(*), sum(id) FROM notes WHERE text_match(notes, 'kernel OR glacier');
SELECT count(*), sum(id) FROM notes WHERE ST_DWithin(place, ST_Point(-40, 50), 2000000);
SELECT id FROM notes ORDER BY meaning <=> '[1, 0, 0]', id LIMIT 5;
SELECT count(*), sum((more->>'n')::int) FROM notes;
SELECT count(*), sum(x) FROM plain;
SELECT * FROM plain WHERE x = 120;
SELECT count(*), sum(id), min(t) FROM young WHERE t > 'young 5';
SELECT op, key, before, after FROM STREAM event_changes;
SELECT name, collection, retention_bytes FROM pg_catalog.ndb_streams;
CHECK COLLECTION people;
CHECK COLLECTION notes;
CHECK COLLECTION events;
CHECK COLLECTION plain;
CHECK COLLECTION young;
-- Since format 3.
SELECT host, count(*), sum(at), sum(length(note)), sum(load) FROM measured GROUP BY host ORDER BY host;
SELECT at, host, length(note), load FROM measured WHERE at IN (1, 11, 19901) ORDER BY at;
CHECK COLLECTION measured;
