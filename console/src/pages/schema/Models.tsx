// Embedding models, and the columns whose vectors they compute.

import { Plus, Sparkles } from "lucide-react";
import { useCatalog } from "../../api/catalog";
import { duration } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { Badge } from "../../ui/controls";
import { SelectField, TextField, useForm } from "../../ui/fields";
import { RecordsCard } from "../../ui/RecordsCard";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty } from "../../ui/states";

type Model = Record<"name" | "owner" | "provider", string> & {
  url: string | null;
  model: string | null;
  dimensions: number;
};
type Embedding = Record<"table_name" | "column_name" | "source_column" | "model", string> & {
  state: string | null;
  lag: number | null;
  last_error: string | null;
};

const EVERY_MS = 3000;

export function Models() {
  return (
    <div className="page-body">
      <RecordsCard<Model>
        title="Models"
        aside={
          <DialogButton variant="primary" icon={Plus} dialog={(onClose) => <ModelDialog onClose={onClose} />}>
            New model
          </DialogButton>
        }
        statement={{ sql: "SELECT * FROM ndb_models ORDER BY name" }}
        rowKey={({ name }) => name}
        empty={
          <Empty icon={Sparkles} title="There are no models">
            A model turns texts into vectors, so that you can search by meaning.
          </Empty>
        }
        columns={[
          { title: "Name", cell: ({ name }) => <b>{name}</b> },
          { title: "Model", cell: ({ model }) => model },
          { title: "Endpoint", style: "wide", cell: ({ url, provider }) => <code>{url ?? provider}</code> },
          { title: "Dimensions", style: "number", cell: ({ dimensions }) => dimensions },
          { title: "Owner", cell: ({ owner }) => owner },
          {
            title: "",
            style: "number",
            cell: (model) => (
              <span className="row">
                <DialogButton isSmall dialog={(onClose) => <EmbedDialog model={model} onClose={onClose} />}>
                  Embed a column
                </DialogButton>
                <DropButton name={model.name} sql={`DROP MODEL ${quoteName(model.name)}`}>
                  This fails while a column uses the model.
                </DropButton>
              </span>
            ),
          },
        ]}
      />
      <RecordsCard<Embedding>
        title="Embedded columns"
        statement={{
          sql: "SELECT e.*, c.state, c.lag, c.last_error FROM ndb_embeddings e LEFT JOIN ndb_consumers c ON c.id = e.consumer_id ORDER BY 1, 2, 3",
        }}
        everyMs={EVERY_MS}
        empty="No column is embedded."
        columns={[
          {
            title: "Column",
            cell: ({ table_name, column_name }) => (
              <b>
                {table_name}.{column_name}
              </b>
            ),
          },
          { title: "Text", cell: ({ source_column }) => source_column },
          { title: "Model", cell: ({ model }) => model },
          {
            title: "State",
            cell: ({ state }) =>
              state && <Badge hue={["waiting", "running"].includes(state) ? "green" : "amber"}>{state}</Badge>,
          },
          { title: "Lag", style: "number", cell: ({ lag }) => lag !== null && duration(lag * 1000) },
          { title: "Last error", style: "wide", cell: ({ last_error }) => last_error },
        ]}
      />
    </div>
  );
}

function ModelDialog({ onClose }: Closable) {
  const [{ name, dimensions, ...texts }, bind] = useForm({ name: "", dimensions: "", url: "", model: "", api_key: "" });
  const options = Object.entries(texts).flatMap(([option, text]) => (text ? [`${option} = ${quoteText(text)}`] : []));
  const sql = `CREATE MODEL ${quoteName(name)} WITH (${options.join(", ")}, dimensions = ${Number(dimensions)})`;
  return (
    <StatementDialog
      title="New model"
      action="Create"
      statements={[name && texts.url && dimensions && sql]}
      secret={texts.api_key}
      onClose={onClose}
    >
      <TextField label="Name" {...bind("name")} />
      <TextField
        label="URL"
        placeholder="http://127.0.0.1:11434/v1/embeddings"
        hint="An endpoint in OpenAI's format. A private address needs the server's option --outbound-allow."
        {...bind("url")}
      />
      <div className="pair">
        <TextField label="Model at the endpoint" placeholder="all-minilm" {...bind("model")} />
        <TextField label="Dimensions" type="number" min={1} placeholder="384" {...bind("dimensions")} />
        <TextField
          label="API key"
          type="password"
          autoComplete="new-password"
          placeholder="none"
          {...bind("api_key")}
        />
      </div>
    </StatementDialog>
  );
}

function EmbedDialog({ model, onClose }: Closable & { model: Model }) {
  const sources = (useCatalog().data?.tables ?? [])
    .filter(({ may, key }) => may.alter && key.length > 0)
    .flatMap((table) =>
      table.columns
        .filter(({ type }) => /^(text|character varying(\(\d+\))?)$/.test(type))
        .map(({ name }) => ({ table: table.sql, name, label: `${table.label}.${name}` })),
    );
  const [form, bind] = useForm({ source: "", name: "meaning" });
  const source = sources.find(({ label }) => label === form.source);
  const name = quoteName(form.name);
  const statements =
    source && form.name
      ? [
          `ALTER TABLE ${source.table} ADD ${name} vector(${model.dimensions}) EMBED (${quoteName(source.name)}) USING ${quoteName(model.name)}`,
          `CREATE INDEX ON ${source.table} USING hnsw (${name} vector_cosine_ops)`,
        ]
      : [];
  return (
    <StatementDialog
      title={`Embed a column with ${model.name}`}
      action="Apply"
      statements={statements}
      onClose={onClose}
    >
      <p className="muted">
        The texts of all rows are sent to the model, which belongs to {model.owner}. The table needs a primary key.
      </p>
      <div className="pair">
        <SelectField label="Text" options={["", ...sources.map(({ label }) => label)]} {...bind("source")} />
        <TextField label="New column for the vectors" {...bind("name")} />
      </div>
    </StatementDialog>
  );
}
