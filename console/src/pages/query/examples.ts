import { shortName, type Catalog } from "../../api/catalog";

const DEMO = [
  {
    title: "One question over every engine",
    sql: `-- Packages that use zlib, mention profiling and are near Berlin, nearest in meaning first
WITH hits AS (
  SELECT id, name, location, embedding <=> (SELECT embedding FROM packages WHERE name = 'liblldb-13') AS distance
  FROM packages
  WHERE id IN (SELECT id FROM GRAPH_TABLE (debian MATCH (z WHERE z.name = 'zlib1g')<-[]-{1,3}(p) COLUMNS (p.id)))
    AND text_match(packages, '(memory OR performance) AND (debug* OR profil* OR analy*)')
    AND ST_DWithin(location, ST_Point(13.4, 52.5), 1500000)
  ORDER BY distance LIMIT 5)
SELECT name, (SELECT sum(count) FROM downloads WHERE package = hits.id) AS downloads,
  round(distance::numeric, 3) AS distance, d.debian.section::text, location
FROM hits JOIN details d USING (id) ORDER BY hits.distance`,
  },
  {
    title: "A chart",
    chart: {},
    sql: "SELECT section, count(*) AS packages\nFROM packages GROUP BY 1 ORDER BY 2 DESC LIMIT 20",
  },
  { title: "A map", sql: "SELECT name, place, location FROM packages" },
  {
    title: "A graph",
    sql: "SELECT from_name, to_name FROM depends\nWHERE to_name IN ('libcurl4', 'libpng16-16', 'zlib1g') LIMIT 60",
  },
];

/** Statements to begin with: those of the demo, or the first rows of a few tables. */
export const examples = ({ isDemo, tables }: Catalog) =>
  isDemo
    ? DEMO
    : tables.slice(0, 4).map((table) => ({
        title: table.label,
        sql: `SELECT * FROM ${shortName(table)} LIMIT 100`,
        readOnly: "generated" as const,
      }));
