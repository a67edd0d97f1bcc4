//! Transactions over all data models, with constraints and schema changes, cut at operations of the disk.

use crate::script::{Script, crash_everywhere};

const STEPS: Script = &[
    "BEGIN;
     CREATE TABLE owners (id INT PRIMARY KEY, mail TEXT UNIQUE);
     CREATE TABLE sales (id INT PRIMARY KEY, owner INT REFERENCES owners ON DELETE CASCADE, \
     price NUMERIC(8, 2) CHECK (price > 0)) WITH (engine = 'columnar');
     CREATE TABLE readings (at DATE NOT NULL, owner INT REFERENCES owners ON DELETE SET NULL, n INT) \
     WITH (engine = 'timeseries', time_column = 'at', period = '1 day');
     CREATE COLLECTION profiles;
     CREATE TABLE cached (id INT PRIMARY KEY, n INT) WITH (engine = 'kv');
     INSERT INTO owners VALUES (1, 'a'), (2, 'b'), (3, 'c');
     INSERT INTO sales SELECT i, 1 + i % 3, i * 1.5 FROM generate_series(1, 12) i;
     INSERT INTO readings SELECT date '2024-01-01' + i, 1 + i % 3, i FROM generate_series(1, 12) i;
     INSERT INTO profiles {_id: 'a', owner: 1, home: {city: 'Bonn'}}, {_id: 'b', owner: 2};
     INSERT INTO cached VALUES (1, 1), (2, 2), (3, 3);
     COMMIT",
    "BEGIN;
     DELETE FROM owners WHERE id = 3;
     UPDATE profiles SET home.city = 'Paris' WHERE owner = 2;
     SAVEPOINT one;
     DELETE FROM sales;
     DELETE FROM cached;
     ROLLBACK TO one;
     INSERT INTO cached VALUES (1, 0), (4, 4) ON CONFLICT (id) DO UPDATE SET n = cached.n + 1;
     COMMIT",
    "BEGIN;
     ALTER TABLE sales ADD note TEXT DEFAULT 'none';
     CREATE UNIQUE INDEX ON readings (at);
     CREATE INDEX ON profiles (home.city);
     UPDATE owners SET mail = CASE id WHEN 1 THEN 'b' ELSE 'a' END;
     UPDATE sales SET note = 'high' WHERE price > 10;
     UPDATE readings SET n = -n WHERE owner IS NULL;
     INSERT INTO profiles {_id: 'c', owner: 4, home: {city: 'Bonn'}};
     DELETE FROM cached WHERE id = 2;
     COMMIT",
    "BEGIN;
     DELETE FROM owners;
     DELETE FROM profiles;
     DROP TABLE cached;
     ROLLBACK",
    "BEGIN;
     INSERT INTO owners VALUES (4, 'd');
     ALTER COLLECTION profiles REQUIRE owner INT NOT NULL CHECK (owner > 0);
     ALTER TABLE readings ALTER n TYPE BIGINT;
     DELETE FROM readings WHERE at < '2024-01-06';
     COPY sales FROM STDIN\n20\t4\t2.50\tcopied\n21\t1\t3\t\\N\n;
     TRUNCATE cached;
     INSERT INTO cached SELECT owner, count(*) FROM sales GROUP BY owner;
     COMMIT",
    "BEGIN;
     DELETE FROM owners WHERE id = 1;
     DELETE FROM profiles WHERE owner = 1;
     UPDATE cached SET n = n + 1;
     COMMIT",
];

#[test]
fn all_models_commit_together_at_every_crash_point() {
    crash_everywhere(STEPS, 30, "all_models");
}
