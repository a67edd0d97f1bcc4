CREATE TYPE mood AS ENUM ('calm', 'busy');
CREATE TYPE size AS (width INT, height INT);
CREATE TABLE notes (
  id BIGINT GENERATED ALWAYS AS IDENTITY (START WITH 9007199254740993) PRIMARY KEY,
  title VARCHAR(40) NOT NULL, stars INT NOT NULL DEFAULT 0, body TEXT, meaning VECTOR(2), tags TEXT[], extra JSONB,
  picture BYTEA, price NUMERIC(6, 2), weight REAL, due DATE, mood mood, size size, refs BIGINT[]
) WITH SYSTEM VERSIONING;
CREATE VIEW titles AS SELECT title FROM notes;
CREATE SCHEMA shop;
CREATE TABLE shop."order ""items"" */ 100%" (
  "order" INT, "type" TEXT, "a""b\ ${c}" BOOL, "größe" INT, "__proto__" INT, "self" INT, PRIMARY KEY ("order", "type")
);
CREATE TABLE "class" (at TIMESTAMPTZ, took INTERVAL, who UUID, opens TIME);
CREATE TYPE json_entry AS (id BIGINT, note JSONB, price NUMERIC);
CREATE TABLE exact (id INT PRIMARY KEY, one JSONB, many JSONB[], entry json_entry, bytes BYTEA, grid BIGINT[]);
