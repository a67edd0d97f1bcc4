// The Schema page: the definition of one table, the keys between all of them, models, and other objects.

import { Boxes, Pencil, Plus } from "lucide-react";
import { lazy, useState } from "react";
import { chooseTable, useCatalog, type Table, type TableColumn } from "../../api/catalog";
import { useRecords } from "../../api/query";
import { bytes } from "../../format";
import { useRoute } from "../../shell/route";
import { TabbedPage } from "../../shell/TabbedPage";
import { quoteName } from "../../sql/text";
import { Code } from "../../ui/Code";
import { Badge, Button, Card } from "../../ui/controls";
import { List } from "../../ui/List";
import { DialogButton } from "../../ui/StatementDialog";
import { Empty, Loaded } from "../../ui/states";
import { engineOf, TablePicker } from "../../ui/TablePicker";
import { lookOf } from "../plan/plan";
import { Models } from "./Models";
import { NewTableDialog } from "./NewTableDialog";
import { Definitions, Objects } from "./Objects";

const Diagram = lazy(() => import("./Diagram"));
const AlterDialog = lazy(() => import("./AlterDialog"));

const TABS = { Tables, Diagram: () => <Tables isDiagram />, Models, "Other objects": Objects };

export default function SchemaPage() {
  return (
    <TabbedPage title="Schema" tabs={TABS}>
      <DialogButton className="push" icon={Plus} dialog={(onClose) => <NewTableDialog onClose={onClose} />}>
        New table
      </DialogButton>
    </TabbedPage>
  );
}

function Size({ table }: { table: Table }) {
  const size = useRecords<{ size: number | null }>({
    sql: "SELECT pg_total_relation_size($1::oid) AS size",
    params: [table.oid],
  }).data?.[0]?.size;
  return !!size && <span className="muted">{bytes(size)} with its indexes</span>;
}

function defaultOf({ embedding, isIdentity, isGenerated, default: value }: TableColumn) {
  if (embedding) {
    const source = embedding.isExpression ? embedding.source : quoteName(embedding.source);
    return `EMBED (${source}) USING ${quoteName(embedding.model)}`;
  }
  return isIdentity ? "IDENTITY" : `${isGenerated ? "GENERATED " : ""}${value ?? ""}`;
}

function Tables({ isDiagram }: { isDiagram?: boolean }) {
  const { params } = useRoute();
  return (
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
        if (isDiagram) return <Diagram catalog={catalog} />;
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
        {table.may.alter && <Size table={table} />}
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
              cell: (column) => <Code sql={defaultOf(column)} />,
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
        title="Masks"
        statement={{
          sql: "SELECT column_name AS name, expression AS sql FROM ndb_masks WHERE relid = $1 ORDER BY 1",
          params,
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
