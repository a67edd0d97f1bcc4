-- Beside the shop of everyday.py: a tenant's data under composite keys, and a partitioned log.
CREATE TYPE mood AS ENUM ('draft', 'live', 'gone');
CREATE TABLE docs (tenant int, project smallint, id bigint, uid uuid NOT NULL, slug varchar(40) NOT NULL, code char(8) NOT NULL,
  state mood NOT NULL, day date NOT NULL, at timestamp NOT NULL, score numeric(8,2), weight real, tags text[] NOT NULL,
  attrs jsonb NOT NULL, parent bigint, deleted_at timestamptz, PRIMARY KEY (tenant, project, id));
INSERT INTO docs SELECT g % 3, g / 3 % 10, g, md5(g::text)::uuid, 'slug-' || g, lpad(g::text, 8, '0'),
  (CASE WHEN g % 10000 = 0 THEN 'draft' ELSE 'live' END)::mood, date '2000-01-01' + g / 40, timestamp '2020-01-01' + g * interval '1 minute',
  g / 100.0, g, ARRAY['t' || g % 20000, 'all'], jsonb_build_object('ref', 'r' || g, 'n', g), nullif(g / 4, 0),
  CASE WHEN g % 15000 = 0 THEN timestamptz '2024-01-01' END FROM generate_series(1, 300000) g;
CREATE UNIQUE INDEX ON docs (uid); CREATE INDEX ON docs (slug); CREATE INDEX ON docs (code); CREATE INDEX ON docs (state);
CREATE INDEX ON docs (day); CREATE INDEX ON docs (tenant, at DESC, id DESC); CREATE INDEX ON docs (score); CREATE INDEX ON docs (weight);
CREATE INDEX ON docs USING gin (tags); CREATE INDEX ON docs USING gin (attrs); CREATE INDEX ON docs ((attrs ->> 'ref'));
CREATE INDEX ON docs (parent); CREATE INDEX ON docs (deleted_at); CREATE UNIQUE INDEX ON docs (id);
CREATE TABLE notes (tenant int, project smallint, doc bigint, n int, body text, PRIMARY KEY (tenant, project, doc, n),
  FOREIGN KEY (tenant, project, doc) REFERENCES docs ON DELETE CASCADE);
INSERT INTO notes SELECT tenant, project, id, 1, 'note' FROM docs;
CREATE TABLE log (day date, id bigint, who bigint, what text, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
CREATE TABLE log_0 PARTITION OF log FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
CREATE TABLE log_1 PARTITION OF log FOR VALUES FROM ('2021-01-01') TO ('2022-01-01');
CREATE TABLE log_2 PARTITION OF log FOR VALUES FROM ('2022-01-01') TO ('2023-01-01');
INSERT INTO log SELECT date '2020-01-01' + g / 300, g, g % 50000, 'x' FROM generate_series(1, 300000) g;
CREATE INDEX ON log (who); CREATE INDEX ON log (id);
CREATE VIEW totals AS SELECT customer_id, sum(total) AS total FROM orders GROUP BY customer_id;
CREATE VIEW ranked AS SELECT id, customer_id, row_number() OVER (PARTITION BY customer_id ORDER BY created_at DESC) AS place FROM orders;
CREATE VIEW everything AS SELECT id, created_at FROM orders UNION ALL SELECT id, created_at FROM customers;
CREATE FUNCTION orders_of(c bigint) RETURNS SETOF orders LANGUAGE sql STABLE AS 'SELECT * FROM orders WHERE customer_id = c';
CREATE FUNCTION me() RETURNS bigint LANGUAGE plpgsql STABLE AS 'BEGIN RETURN 4242; END';
