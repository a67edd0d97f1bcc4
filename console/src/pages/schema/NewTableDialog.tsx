import { Plus, X } from "lucide-react";
import { useState } from "react";
import { useRecords } from "../../api/query";
import { go } from "../../shell/route";
import { quoteName } from "../../sql/text";
import { COMMON_TYPES } from "../../sql/values";
import { Button } from "../../ui/controls";
import { CheckField, SelectField, TextField, useForm } from "../../ui/fields";
import { List, type ListColumn } from "../../ui/List";
import { StatementDialog, type Closable } from "../../ui/StatementDialog";

const BLANK = { name: "", type: "text", default: "", isKey: false, isRequired: false };
type NewColumn = typeof BLANK;

const definitionOf = (column: NewColumn) =>
  `${quoteName(column.name)} ${column.type}${column.isRequired ? " NOT NULL" : ""}${column.default && ` DEFAULT ${column.default}`}`;

export function NewTableDialog({ onClose }: Closable) {
  const schemas =
    useRecords<{ name: string }>({
      sql: `SELECT nspname AS name FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)' AND has_schema_privilege(oid, 'CREATE')
      ORDER BY nspname <> 'public', 1`,
    }).data?.map(({ name }) => name) ?? [];
  const [form, bind] = useForm({ name: "", schema: "", storage: "rows", isSecured: false });
  const [columns, setColumns] = useState([
    { ...BLANK, name: "id", type: "uuid", default: "gen_random_uuid()", isKey: true },
    { ...BLANK },
  ]);
  const name = `${quoteName(form.schema || (schemas[0] ?? "public"))}.${quoteName(form.name)}`;
  const named = columns.filter(({ name }) => name);
  const key = named
    .filter(({ isKey }) => isKey)
    .map(({ name }) => quoteName(name))
    .join(", ");
  const lines = [...named.map(definitionOf), ...(key ? [`PRIMARY KEY (${key})`] : [])];
  const statements = [
    `CREATE TABLE ${name} (\n  ${lines.join(",\n  ")}\n)${form.storage === "rows" ? "" : " WITH (engine = 'columnar')"}`,
    form.isSecured && `ALTER TABLE ${name} ENABLE ROW LEVEL SECURITY`,
  ];
  const input = (title: string, part: keyof NewColumn): ListColumn<NewColumn> => ({
    title,
    cell(column) {
      const [at, value] = [columns.indexOf(column), column[part]];
      const set = (value: string | boolean) => setColumns(columns.with(at, { ...column, [part]: value }));
      const label = `${title} of column ${at + 1}`;
      if (typeof value === "boolean")
        return <input type="checkbox" aria-label={label} checked={value} onChange={() => set(!value)} />;
      return (
        <input
          className="mono"
          aria-label={label}
          list={part === "type" ? "types" : undefined}
          value={value}
          onChange={({ target }) => set(target.value)}
        />
      );
    },
  });
  return (
    <StatementDialog
      title="New table"
      action="Create"
      size="large"
      statements={form.name && named.length ? statements : []}
      onDone={() => go("schema", { table: name })}
      onClose={onClose}
    >
      <div className="pair">
        <TextField label="Name" {...bind("name")} />
        <SelectField label="Schema" options={schemas} {...bind("schema")} />
        <SelectField label="Stored as" options={["rows", "columns, for analytics"]} {...bind("storage")} />
      </div>
      <datalist id="types">
        {COMMON_TYPES.map((type) => (
          <option key={type} value={type} />
        ))}
      </datalist>
      <div className="card">
        <List
          label="Columns"
          rows={columns}
          columns={[
            input("Name", "name"),
            input("Type", "type"),
            input("Default", "default"),
            input("Key", "isKey"),
            input("Required", "isRequired"),
            {
              title: "",
              style: "number",
              cell: (column) => (
                <Button
                  variant="ghost"
                  isSmall
                  icon={X}
                  label={`Remove column ${column.name}`}
                  onClick={() => setColumns(columns.filter((other) => other !== column))}
                />
              ),
            },
          ]}
        />
      </div>
      <div className="row">
        <Button icon={Plus} onClick={() => setColumns([...columns, { ...BLANK }])}>
          Add a column
        </Button>
        <span className="push">
          <CheckField label="Row-level security" {...bind("isSecured")} />
        </span>
      </div>
    </StatementDialog>
  );
}
