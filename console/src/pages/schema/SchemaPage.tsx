// The Schema page: the definition of one table, or the keys between all of them.

import { Boxes, Pencil } from "lucide-react";
import { lazy, useState } from "react";
import { chooseTable, useCatalog, type Table } from "../../api/catalog";
import { useRecords, type Statement } from "../../api/query";
import { go, useRoute } from "../../shell/route";
import { Code } from "../../ui/Code";
import { Badge, Button, Card, PageHead, Segments } from "../../ui/controls";
import { List } from "../../ui/List";
import { Empty, Loaded } from "../../ui/states";
import { engineOf, TablePicker } from "../../ui/TablePicker";
import { lookOf } from "../plan/plan";

const Diagram = lazy(() => import("./Diagram"));
const AlterDialog = lazy(() => import("./AlterDialog"));

export default function SchemaPage() {
  const { params } = useRoute();
  const view = params.get("view") === "Diagram" ? "Diagram" : "Tables";
  return (
    <>
      <PageHead title="Schema">
        <Segments
          label="View"
          options={["Tables", "Diagram"]}
          value={view}
          onChange={(view) => go("schema", { view })}
        />
      </PageHead>
      <Loaded query={useCatalog()}>
        {(catalog) => {
          const table = chooseTable(catalog.tables, params.get("table"));
          if (!table)
            return (
              <Empty
                icon={Boxes}
                title="There are no tables that you can read"
                example="CREATE TABLE notes (id BIGINT PRIMARY KEY, body TEXT)"
              />
            );
          if (view === "Diagram") return <Diagram catalog={catalog} />;
          return (
            <div className="split">
              <TablePicker page="schema" tables={catalog.tables} chosen={table} />
              <div className="fill table-scroll" tabIndex={0}>
                <Definition key={table.oid} table={table} />
              </div>
            </div>
          );
        }}
      </Loaded>
    </>
  );
}

function Definition({ table }: { table: Table }) {
  const [isAltering, setIsAltering] = useState(false);
  const [Icon, engine] = engineOf(table);
  const params = [table.oid];
  return (
    <div className="page-body">
      <div className="row">
        <h2 className="ellipsis">{table.label}</h2>
        <Badge icon={Icon}>{engine}</Badge>
        {table.hasRowSecurity && <Badge hue="amber">row-level security</Badge>}
        {table.may.alter && (
          <Button className="push" icon={Pencil} onClick={() => setIsAltering(true)}>
            Change the table
          </Button>
        )}
      </div>
      <Card title="Columns">
        <List
          label="Columns"
          rows={table.columns}
          columns={[
            {
              title: "Name",
              cell: ({ name }) => (
                <span className="row">
                  <b>{name}</b>
                  {table.key.includes(name) && <Badge hue="teal">key</Badge>}
                </span>
              ),
            },
            { title: "Type", cell: ({ type }) => <code className="sql-type">{type}</code> },
            { title: "NULL", cell: ({ notNull }) => <span className="muted">{notNull ? "never" : "allowed"}</span> },
            {
              title: "Default",
              style: "wide",
              cell: (c) => (
                <Code sql={c.isIdentity ? "IDENTITY" : `${c.isGenerated ? "GENERATED " : ""}${c.default ?? ""}`} />
              ),
            },
          ]}
        />
      </Card>
      <Card title="Indexes">
        <List
          label="Indexes"
          rows={table.indexes}
          empty="No indexes. Conditions are tested row by row."
          columns={[
            { title: "Name", cell: ({ name }) => name },
            {
              title: "Kind",
              cell: ({ method, isPrimary }) => {
                const { title, ...look } = lookOf(isPrimary ? "keys" : method);
                return <Badge {...look}>{title}</Badge>;
              },
            },
            {
              title: "Definition",
              style: "wide",
              cell: ({ definition }) => <Code sql={definition.replace(/^CREATE (UNIQUE )?INDEX .*? USING /s, "$1")} />,
            },
          ]}
        />
      </Card>
      <Definitions
        title="Constraints"
        statement={{
          sql: "SELECT conname AS name, pg_get_constraintdef(oid) AS sql FROM pg_constraint WHERE conrelid = $1 ORDER BY 1",
          params,
        }}
      />
      <Definitions
        title="Policies"
        statement={{
          sql: `SELECT policyname AS name, concat_ws(' ', 'AS ' || permissive, 'FOR ' || cmd, 'TO ' || array_to_string(roles, ', '), 'USING ' || qual, 'WITH CHECK ' || with_check) AS sql
          FROM pg_policies WHERE schemaname = $1 AND tablename = $2 ORDER BY 1`,
          params: [table.schema, table.name],
        }}
      />
      <Definitions
        title="Triggers"
        statement={{
          sql: "SELECT tgname AS name, pg_get_triggerdef(oid) AS sql FROM pg_trigger WHERE tgrelid = $1 AND NOT tgisinternal ORDER BY 1",
          params,
        }}
      />
      {isAltering && <AlterDialog table={table} onClose={() => setIsAltering(false)} />}
    </div>
  );
}

function Definitions({ title, statement }: { title: string; statement: Statement }) {
  return (
    <Card title={title}>
      <Loaded query={useRecords<{ name: string; sql: string }>(statement)}>
        {(rows) => (
          <List
            label={title}
            rows={rows}
            empty={`No ${title.toLowerCase()}.`}
            columns={[
              { title: "Name", cell: ({ name }) => name },
              { title: "Definition", style: "wide", cell: ({ sql }) => <Code sql={sql} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
