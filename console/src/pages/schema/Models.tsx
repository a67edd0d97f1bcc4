// Models that embed or rerank, and the columns whose vectors they compute.

import { Plus, Sparkles } from "lucide-react";
import { useCatalog } from "../../api/catalog";
import { duration } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { Badge } from "../../ui/controls";
import { SelectField, TextField, useForm } from "../../ui/fields";
import { RecordsCard } from "../../ui/RecordsCard";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty } from "../../ui/states";

type Model = Record<"name" | "owner" | "task" | "provider", string> & {
  url: string | null;
  model: string | null;
  dimensions: number | null;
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
          { title: "Task", cell: ({ task }) => task },
          { title: "Model", cell: ({ model }) => model },
          { title: "Endpoint", style: "wide", cell: ({ url, provider }) => <code>{url ?? provider}</code> },
          { title: "Dimensions", style: "number", cell: ({ dimensions }) => dimensions },
          { title: "Owner", cell: ({ owner }) => owner },
          {
            title: "",
            style: "number",
            cell: (model) => (
              <span className="row">
                {model.task === "embed" && (
                  <DialogButton isSmall dialog={(onClose) => <EmbedDialog model={model} onClose={onClose} />}>
                    Embed a column
                  </DialogButton>
                )}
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

/** What each task offers: a model that runs in the server, and the formats of endpoints. */
const TASKS = {
  embed: {
    local: "sentence-transformers/all-MiniLM-L6-v2",
    formats: ["openai"],
    url: "http://127.0.0.1:11434/v1/embeddings",
  },
  rerank: {
    local: "cross-encoder/ms-marco-MiniLM-L6-v2",
    formats: ["cohere", "tei"],
    url: "http://127.0.0.1:8080/rerank",
  },
};

function ModelDialog({ onClose }: Closable) {
  const [form, bind] = useForm({
    name: "",
    task: "embed",
    provider: "local",
    dimensions: "",
    url: "",
    model: "",
    api_key: "",
  });
  const { name, task, dimensions, url, model, api_key } = form;
  const offered = TASKS[task as keyof typeof TASKS];
  const providers = ["local", ...offered.formats];
  const provider = providers.includes(form.provider) ? form.provider : offered.formats[0]!;
  const isLocal = provider === "local";
  const needsDimensions = !isLocal && task === "embed";
  const texts = { task, provider, ...(isLocal ? { model: model || offered.local } : { url, model, api_key }) };
  const options = Object.entries(texts).flatMap(([option, text]) => (text ? [`${option} = ${quoteText(text)}`] : []));
  if (needsDimensions) options.push(`dimensions = ${Number(dimensions)}`);
  const isComplete = name && (isLocal || url) && (!needsDimensions || dimensions);
  return (
    <StatementDialog
      title="New model"
      action="Create"
      statements={[isComplete && `CREATE MODEL ${quoteName(name)} WITH (${options.join(", ")})`]}
      secret={api_key}
      onClose={onClose}
    >
      <TextField label="Name" {...bind("name")} />
      <div className="pair">
        <SelectField label="Task" options={Object.keys(TASKS)} {...bind("task")} />
        <SelectField label="Provider" options={providers} {...bind("provider")} value={provider} />
      </div>
      {isLocal ? (
        <TextField
          label="Model"
          placeholder={offered.local}
          hint="The server downloads it from the Hugging Face Hub, and runs it itself."
          {...bind("model")}
        />
      ) : (
        <>
          <TextField
            label="URL"
            placeholder={offered.url}
            hint="An endpoint in this provider's format. A private address needs the server's option --outbound-allow."
            {...bind("url")}
          />
          <div className="pair">
            <TextField label="Model at the endpoint" {...bind("model")} />
            {needsDimensions && (
              <TextField label="Dimensions" type="number" min={1} placeholder="384" {...bind("dimensions")} />
            )}
            <TextField
              label="API key"
              type="password"
              autoComplete="new-password"
              placeholder="none"
              {...bind("api_key")}
            />
          </div>
        </>
      )}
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
