// The objects of a database that are not relations or models. The Events page has streams, schedules and webhooks.

import type { Statement } from "../../api/query";
import { Code } from "../../ui/Code";
import { RecordsCard } from "../../ui/RecordsCard";

const isOfUser = (schema: string) => `${schema}::regnamespace::text NOT IN ('pg_catalog', 'information_schema')`;

const KINDS = {
  Routines: `SELECT oid::regprocedure::text AS name, pg_get_functiondef(oid) AS sql FROM pg_proc
    WHERE ${isOfUser("pronamespace")} AND prokind IN ('f', 'p') AND prolang IN (SELECT oid FROM pg_language WHERE lanname IN ('sql', 'plpgsql'))`,
  Types: `SELECT format_type(t.oid, NULL) AS name, CASE typtype WHEN 'd' THEN 'DOMAIN OVER ' || format_type(typbasetype, typtypmod)
      WHEN 'e' THEN 'ENUM ' || (SELECT string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid)
      ELSE (SELECT string_agg(quote_ident(attname) || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum) FROM pg_attribute
        WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped) END AS sql
    FROM pg_type t WHERE ${isOfUser("typnamespace")} AND (typtype IN ('d', 'e') OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c'))`,
  Sequences: `SELECT seqrelid::regclass::text AS name, concat_ws(' ', 'AS', format_type(seqtypid, NULL), 'START', seqstart, 'INCREMENT', seqincrement) AS sql FROM pg_sequence`,
  "Property graphs": "SELECT name, definition AS sql FROM ndb_property_graphs",
  Extensions: "SELECT extname AS name, 'VERSION ' || quote_literal(extversion) AS sql FROM pg_extension",
};

/** Lists the columns `name` and `sql` of a statement. */
export const Definitions = ({ title, statement }: { title: string; statement: Statement }) => (
  <RecordsCard<{ name: string; sql: string | null }>
    title={title}
    statement={statement}
    empty={`No ${title.toLowerCase()}.`}
    columns={[
      { title: "Name", cell: ({ name }) => name },
      {
        title: "Definition",
        style: "wide",
        cell: ({ sql }) => (
          <pre>
            <Code sql={sql?.trim() ?? ""} />
          </pre>
        ),
      },
    ]}
  />
);

export const Objects = () => (
  <div className="page-body">
    {Object.entries(KINDS).map(([title, sql]) => (
      <Definitions key={title} title={title} statement={{ sql: `${sql} ORDER BY 1` }} />
    ))}
  </div>
);
