// Uploads a file, shows the types that the server has found, and imports it into a new or an existing table.

import { useMutation, useQuery } from "@tanstack/react-query";
import { ChartColumn, CircleCheck } from "lucide-react";
import { useEffect, useState } from "react";
import { refresh } from "../../api/cache";
import { useCatalog } from "../../api/catalog";
import { discardUpload, fetchUpload, importUpload, upload, type Notation, type Upload } from "../../api/uploads";
import { bytes, cut, plural } from "../../format";
import { go } from "../../shell/route";
import { quoteName } from "../../sql/text";
import { COMMON_TYPES } from "../../sql/values";
import { Button, Choice } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { List } from "../../ui/List";
import { Empty, ErrorNote, Note } from "../../ui/states";
import { DATE_FORMATS, hasNullMarkers, suggestions } from "./notation";

/** What the user has changed in the preview. It is kept when the file is read again. */
interface Edits {
  table?: string;
  /** By the position in the file. */
  columns: Record<number, Partial<{ name: string; type: string; isTaken: boolean; isKey: boolean }>>;
}

export default function ImportDialog({ file, onClose }: { file: File; onClose(): void }) {
  const [share, setShare] = useState(0);
  const [uploaded, setUploaded] = useState<Upload>();
  const [notation, setNotation] = useState<Notation>({ nulls: [] });
  const [edits, setEdits] = useState<Edits>({ columns: {} });
  const [error, setError] = useState<unknown>();
  useEffect(() => {
    const abort = new AbortController();
    upload(file, notation, setShare, abort.signal).then(setUploaded, setError);
    return () => abort.abort();
  }, [file, notation]);
  if (uploaded) {
    // The types depend on the notation, so the server gets the file again.
    const readAgain = (next: Notation) =>
      discardUpload(uploaded.id).then(() => (setUploaded(undefined), setNotation(next)));
    return (
      <Preview
        upload={uploaded}
        notation={notation}
        onNotation={readAgain}
        edits={edits}
        onEdit={setEdits}
        onClose={onClose}
      />
    );
  }
  return (
    <Dialog title={`Import ${file.name}`} onClose={onClose}>
      {error ? <ErrorNote error={error} /> : <progress aria-label="Upload" value={share < 1 ? share : undefined} />}
    </Dialog>
  );
}

interface PreviewProps {
  upload: Upload;
  /** The notation with which the server has read the file. */
  notation: Notation;
  onNotation(notation: Notation): void;
  edits: Edits;
  onEdit(edits: Edits): void;
  onClose(): void;
}

function Preview({ upload, notation, onNotation, edits, onEdit, onClose }: PreviewProps) {
  const { table = upload.table } = edits;
  const columns = upload.columns.map((column, source) => ({
    ...column,
    source,
    isTaken: true,
    isKey: false,
    ...edits.columns[source],
  }));
  const [nulls, setNulls] = useState(notation.nulls.join(", "));
  const typed = { ...notation, nulls: nulls.split(",").flatMap((text) => text.trim() || []) };
  const isApplied = String(typed.nulls) === String(notation.nulls);
  const [abort] = useState(() => new AbortController());
  const existing = useCatalog().data?.tables.find(({ label }) => label === table);
  const areDocuments = existing?.engine === "document" && upload.format === "ndjson";
  const taken = columns.filter(({ isTaken }) => isTaken);
  const key = taken.filter(({ isKey }) => isKey).map(({ name }) => name);
  const change = (at: number, part: Edits["columns"][number]) =>
    onEdit({ ...edits, columns: { ...edits.columns, [at]: { ...edits.columns[at], ...part } } });
  const load = useMutation({
    mutationFn: () =>
      importUpload(
        upload.id,
        {
          table: existing?.name ?? table,
          schema: existing?.schema,
          create: !existing,
          columns: areDocuments
            ? undefined
            : taken.map(({ source, name, type }) => ({ source, name, type: existing ? undefined : type })),
          primary_key: !existing && key.length > 0 ? key : undefined,
        },
        abort.signal,
      ),
    onSuccess: () => void refresh(),
  });
  const [isSlow, setIsSlow] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setIsSlow(load.isPending), 1500);
    return () => clearTimeout(timer);
  }, [load.isPending]);
  const progress = useQuery({
    queryKey: ["upload", upload.id],
    queryFn: () => fetchUpload(upload.id),
    enabled: isSlow && load.isPending,
    refetchInterval: 500,
  });
  const hasNotation = upload.format !== "parquet" && !load.isPending;
  const suggested = hasNotation && !areDocuments ? [...suggestions(upload, typed)] : [];
  const cancel = () => (abort.abort(), discardUpload(upload.id), onClose());

  if (load.data) {
    const name = `${quoteName(load.data.schema)}.${quoteName(load.data.table)}`;
    return (
      <Dialog key="done" title={`Import ${upload.name}`} onClose={onClose}>
        <Empty
          icon={CircleCheck}
          title={`Imported ${plural(load.data.rows, "row")} into ${load.data.table}`}
          actions={
            <>
              <Button onClick={() => (onClose(), go("data", { table: name }))}>Browse the rows</Button>
              <Button
                variant="primary"
                icon={ChartColumn}
                onClick={() => (onClose(), go("data", { table: name, view: "Chart" }))}
              >
                Draw a chart
              </Button>
            </>
          }
        />
      </Dialog>
    );
  }
  return (
    <Dialog
      title={`Import ${upload.name}`}
      size="large"
      onClose={cancel}
      footer={
        <>
          <ErrorNote error={load.error} />
          {load.isPending && (
            <progress aria-label="Import" max={upload.row_count} value={progress.data?.rows_imported} />
          )}
          <Button onClick={cancel}>Cancel</Button>
          <Button
            variant="primary"
            isBusy={load.isPending}
            disabled={!table || taken.length === 0 || !isApplied}
            onClick={() => load.mutate()}
          >
            Import {plural(upload.row_count, "row")}
          </Button>
        </>
      }
    >
      <div className="row">
        <label className="inline-field">
          Table <input value={table} onChange={(event) => onEdit({ ...edits, table: event.target.value })} />
        </label>
        {hasNotation && (
          <form className="row" onSubmit={(event) => (event.preventDefault(), onNotation(typed))}>
            <Choice
              label="Dates"
              options={DATE_FORMATS}
              value={notation.dates ? DATE_FORMATS.indexOf(notation.dates) : 0}
              onChange={(at) => onNotation({ ...typed, dates: at ? DATE_FORMATS[at] : undefined })}
            />
            {hasNullMarkers(upload) && (
              <label className="inline-field">
                Missing values{" "}
                <input
                  size={12}
                  placeholder="such as N/A, -"
                  value={nulls}
                  onChange={({ target }) => setNulls(target.value)}
                />
              </label>
            )}
            {!isApplied && (
              <Button type="submit" variant="primary">
                Apply to the file
              </Button>
            )}
          </form>
        )}
        <span className="muted push">
          {upload.format.toUpperCase()} · {bytes(upload.bytes)} · {plural(columns.length, "column")}
        </span>
      </div>
      {suggested.length > 0 && (
        <Note>
          <span className="row">
            Some text columns look like dates or numbers.
            {suggested.map(([title, next]) => (
              <Button key={title} isSmall onClick={() => onNotation(next)}>
                {title}
              </Button>
            ))}
          </span>
        </Note>
      )}
      {existing && (
        <Note hue="amber">
          {areDocuments
            ? "This collection exists. Each line will be added as a whole document."
            : "This table exists. The rows will be added to its columns of the same names."}
        </Note>
      )}
      <datalist id="types">
        {COMMON_TYPES.map((type) => (
          <option key={type} value={type} />
        ))}
      </datalist>
      {!areDocuments && (
        <div className="card">
          <List
            label="Columns"
            rows={columns}
            columns={[
              {
                title: "Import",
                cell: (c) => (
                  <input
                    type="checkbox"
                    aria-label={`Import ${c.name}`}
                    checked={c.isTaken}
                    onChange={() => change(c.source, { isTaken: !c.isTaken })}
                  />
                ),
              },
              {
                title: "Name",
                cell: (c) => (
                  <input
                    size={16}
                    aria-label={`Name of column ${c.source + 1}`}
                    value={c.name}
                    onChange={(event) => change(c.source, { name: event.target.value })}
                  />
                ),
              },
              {
                title: "Type",
                cell: (c) => (
                  <input
                    size={16}
                    list="types"
                    aria-label={`Type of ${c.name}`}
                    disabled={!!existing}
                    value={c.type}
                    onChange={(event) => change(c.source, { type: event.target.value })}
                  />
                ),
              },
              {
                title: "Key",
                cell: (c) => (
                  <input
                    type="checkbox"
                    aria-label={`${c.name} is in the primary key`}
                    disabled={!!existing}
                    checked={c.isKey}
                    onChange={() => change(c.source, { isKey: !c.isKey })}
                  />
                ),
              },
              {
                title: "First values",
                style: "wide",
                cell: (c) => (
                  <code className="muted">
                    {cut(
                      upload.rows
                        .slice(0, 4)
                        .map((row) => row[c.source] ?? "NULL")
                        .join(" · "),
                      90,
                    )}
                  </code>
                ),
              },
            ]}
          />
        </div>
      )}
    </Dialog>
  );
}
