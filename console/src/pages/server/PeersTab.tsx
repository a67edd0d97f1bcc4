// The peers of this database, this node's key, and the values that have lost to concurrent writes.

import { useMutation } from "@tanstack/react-query";
import { Network } from "lucide-react";
import { refresh } from "../../api/cache";
import { execute, records, useRecords } from "../../api/query";
import { useSession } from "../../api/session";
import { count, moment } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { Badge, Button, Card, CopyButton } from "../../ui/controls";
import { SelectField, SetField, TextField, useForm } from "../../ui/fields";
import { RecordsCard } from "../../ui/RecordsCard";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty, ErrorNote, Note } from "../../ui/states";

const EVERY_MS = 2000;
const TABLES = "SELECT schema_name, table_name FROM ndb_synced_tables WHERE peers ORDER BY 1, 2";
const CONFLICTS = `SELECT row_number() OVER (ORDER BY recorded_at DESC)::int AS number, table_name, key::text, column_name, left(value::text, 200) AS value, reason, recorded_at
    FROM ndb_sync_conflicts JOIN ndb_synced_tables USING (schema_name, table_name) WHERE peers ORDER BY 1 LIMIT 50`;

type Peer = Record<"name" | "tables", string> &
  Record<"url" | "key" | "path" | "synced_at" | "last_error", string | null> & {
    enabled: boolean;
    rows_received: number;
  };

type Conflict = Record<"table_name" | "key" | "reason" | "recorded_at", string> &
  Record<"column_name" | "value", string | null> & { number: number };

export function PeersTab() {
  if (!useSession().superuser)
    return (
      <Empty icon={Network} title="Only superusers see peers">
        A peer is another node that writes the same tables, also while it is offline.
      </Empty>
    );
  return (
    <div className="page-body">
      <Peers />
      <OwnKey />
      <RecordsCard<Conflict>
        everyMs={EVERY_MS}
        title="Latest conflicts"
        empty="No value has lost to a concurrent write on this node."
        statement={{ sql: CONFLICTS }}
        rowKey={({ number }) => String(number)}
        stacks
        columns={[
          { title: "Table", cell: ({ table_name }) => <b>{table_name}</b> },
          { title: "Key", cell: ({ key }) => <code>{key}</code> },
          { title: "Column", cell: ({ column_name }) => column_name },
          { title: "Lost value", style: "wide", cell: ({ value }) => <code>{value}</code> },
          { title: "Reason", cell: ({ reason }) => reason },
          { title: "Merged", cell: ({ recorded_at }) => moment(recorded_at) },
        ]}
      />
    </div>
  );
}

function Peers() {
  const toggle = useMutation({
    mutationFn: ({ name, enabled }: Peer) =>
      execute({ sql: `ALTER PEER ${quoteName(name)} ${enabled ? "DISABLE" : "ENABLE"}` }),
    onSuccess: () => void refresh(),
  });
  return (
    <>
      <ErrorNote error={toggle.error} />
      <RecordsCard<Peer>
        everyMs={EVERY_MS}
        title="Peers"
        aside={
          <DialogButton variant="primary" icon={Network} dialog={(onClose) => <CreateDialog onClose={onClose} />}>
            New peer
          </DialogButton>
        }
        empty="There are no peers. A peer is another node that writes the same tables, also while it is offline."
        statement={{ sql: "SELECT * FROM ndb_peers ORDER BY name" }}
        rowKey={({ name }) => name}
        stacks
        columns={[
          { title: "Name", cell: ({ name }) => <b>{name}</b> },
          {
            title: "URL or key",
            cell: ({ url, key }) => <code title={key ?? ""}>{url ?? `${key?.slice(0, 16)}…`}</code>,
          },
          { title: "Tables", cell: ({ tables }) => tables },
          { title: "State", cell: (peer) => <State {...peer} /> },
          { title: "Path", cell: ({ path }) => path },
          { title: "Synced", cell: ({ synced_at }) => synced_at && moment(synced_at) },
          { title: "Rows received", style: "number", cell: ({ rows_received }) => count(rows_received) },
          { title: "Last error", style: "wide", cell: ({ last_error }) => last_error },
          {
            title: "",
            style: "number",
            cell: (peer) => (
              <>
                <Button isSmall onClick={() => toggle.mutate(peer)}>
                  {peer.enabled ? "Disable" : "Enable"}
                </Button>
                <DropButton name={peer.name} sql={`DROP PEER ${quoteName(peer.name)}`}>
                  This node stops pulling from it, and keeps the rows. A peer with a key can no longer pull from this
                  node.
                </DropButton>
              </>
            ),
          },
        ]}
      />
    </>
  );
}

function State({ enabled, last_error, synced_at }: Peer) {
  if (!enabled) return <Badge hue="amber">disabled</Badge>;
  if (last_error) return <Badge hue="red">retrying</Badge>;
  return synced_at ? <Badge hue="green">synced</Badge> : <Badge hue="blue">connecting</Badge>;
}

/** The key is read on request, because a build without the feature `iroh` has none. */
function OwnKey() {
  const read = useMutation({
    mutationFn: async () => records<{ key: string }>(await execute({ sql: "SELECT ndb_peer_key() AS key" }))[0]!.key,
  });
  const button = read.data ? (
    <CopyButton text={() => read.data}>Copy the key</CopyButton>
  ) : (
    <Button onClick={() => read.mutate()}>Show the key</Button>
  );
  return (
    <Card title="The public key of this node" aside={button}>
      <div className="peer-key stack">
        <p className="muted">Nodes that have no fixed address name each other by their keys.</p>
        <ErrorNote error={read.error} />
        {read.data && <pre className="statement">{read.data}</pre>}
      </div>
    </Card>
  );
}

function CreateDialog({ onClose }: Closable) {
  const shared = useRecords<{ schema_name: string; table_name: string }>({ sql: TABLES }).data;
  const options = shared?.map((table) => `${quoteName(table.schema_name)}.${quoteName(table.table_name)}`);
  const [{ name, kind, url, key, address, tables }, bind] = useForm({
    name: "",
    kind: "URL",
    url: "",
    key: "",
    address: "",
    tables: [] as string[],
  });
  const target =
    kind === "URL"
      ? url && `CONNECTION ${quoteText(url)}`
      : key && `KEY ${quoteText(key.trim())}${address && ` ADDRESS ${quoteText(address)}`}`;
  const isComplete = name && target && tables.length > 0;
  return (
    <StatementDialog
      title="New peer"
      action="Create"
      statements={[isComplete && `CREATE PEER ${quoteName(name)} ${target} FOR TABLE ${tables.join(", ")}`]}
      secret={url.includes("@") ? url : undefined}
      onClose={onClose}
    >
      <div className="pair">
        <TextField label="Name" {...bind("name")} />
        <SelectField label="Reached by" options={["URL", "key"]} {...bind("kind")} />
      </div>
      {kind === "URL" ? (
        <TextField
          label="URL"
          placeholder="https://token@host:6480/database"
          hint="The token's role needs SELECT on the tables."
          {...bind("url")}
        />
      ) : (
        <>
          <TextField label="Key" hint="What ndb_peer_key() returns on the other node." {...bind("key")} />
          <TextField label="Address" hint="host:port. A relay or a lookup can find it instead." {...bind("address")} />
        </>
      )}
      {options?.length === 0 && <Note hue="amber">No table has the option sync = 'peers'.</Note>}
      {!!options?.length && <SetField label="Tables" options={options} {...bind("tables")} />}
      <Note>This node then pulls from the peer. For the other direction, create a peer there too.</Note>
    </StatementDialog>
  );
}
