// An `ALTER TABLE` with its dry run. Only a text that was previewed can be applied.

import { useState } from "react";
import { refresh } from "../../api/cache";
import { shortName, type Table } from "../../api/catalog";
import { executeTyped } from "../../api/query";
import { useWrite } from "../../api/write";
import { Code } from "../../ui/Code";
import { Badge, Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { Editor } from "../../ui/Editor";
import { List } from "../../ui/List";
import { ErrorNote } from "../../ui/states";

async function dryRun(sql: string, signal: AbortSignal) {
  if (!/^\s*alter\s+table\b/i.test(sql)) throw new Error("only ALTER TABLE has a preview");
  const operations: { sql: string; effects: string[] }[] = [];
  for (const line of (await executeTyped(`EXPLAIN ${sql}`, signal)).rows.map(([line]) => String(line).trim())) {
    if (line.startsWith("->")) operations.push({ sql: line.slice(2).trim(), effects: [] });
    else operations.at(-1)?.effects.push(line);
  }
  return operations;
}

const hueOf = (effect: string) =>
  /^Fails for: [^0]/.test(effect) ? "red" : /untouched|: 0$/.test(effect) ? "green" : "amber";

export default function AlterDialog({ table, onClose }: { table: Table; onClose(): void }) {
  const [sql, setSql] = useState(`ALTER TABLE ${shortName(table)}\n  ADD COLUMN note TEXT`);
  const preview = useWrite(dryRun, onClose, {});
  const apply = useWrite((_: void, signal) => executeTyped(sql, signal), preview.cancel, {
    onSuccess: () => (onClose(), void refresh()),
  });
  const operations = preview.variables === sql ? preview.data : undefined;
  const start = () => (apply.reset(), preview.mutate(sql));
  return (
    <Dialog
      title={`Change ${table.label}`}
      onClose={apply.cancel}
      footer={
        <>
          <Button isBusy={preview.isPending} onClick={start}>
            Preview
          </Button>
          <Button variant="primary" disabled={!operations} isBusy={apply.isPending} onClick={() => apply.mutate()}>
            Apply
          </Button>
        </>
      }
    >
      <p className="muted">
        The preview changes no table. It shows which rows would be checked or written again, and how many would fail.
      </p>
      <div className="card">
        <Editor label="ALTER TABLE statement" value={sql} onChange={setSql} onRun={start} />
      </div>
      <ErrorNote error={preview.error ?? apply.error} />
      {operations && (
        <div className="card">
          <List
            label="Preview"
            rows={operations}
            columns={[
              { title: "Operation", style: "wide", cell: ({ sql }) => <Code sql={sql} /> },
              {
                title: "Effect",
                cell: ({ effects }) => (
                  <span className="row">
                    {effects.map((effect) => (
                      <Badge key={effect} hue={hueOf(effect)}>
                        {effect}
                      </Badge>
                    ))}
                  </span>
                ),
              },
            ]}
          />
        </div>
      )}
    </Dialog>
  );
}
