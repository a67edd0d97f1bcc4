// The forks of the server, and the forms that create, reset, renew and drop one.

import { CalendarClock, GitFork, RotateCcw } from "lucide-react";
import { records, useRecords, type Result } from "../../api/query";
import { useSession } from "../../api/session";
import { moment } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { Badge, Card, CopyButton } from "../../ui/controls";
import { DurationField, hasUnit, TextField, useForm } from "../../ui/fields";
import { List } from "../../ui/List";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty, Loaded, Note } from "../../ui/states";

const EVERY_MS = 2000;
const FORKS = "SELECT name, owner, state, url, as_of, expires_at, is_cloned, error FROM ndb_forks ORDER BY name";
const STANDING = "SELECT current_setting('ndb_fork', true) AS own, pg_has_role('pg_create_fork', 'USAGE') AS may";

type Fork = Record<"name" | "owner" | "state", string> &
  Record<"url" | "as_of" | "expires_at" | "error", string | null> & { is_cloned: boolean | null };

export function ForksTab() {
  const standing = useRecords<{ own: string | null; may: boolean }>({ sql: STANDING }).data?.[0];
  const forks = useRecords<Fork>({ sql: FORKS }, EVERY_MS);
  if (standing?.own)
    return (
      <Empty icon={GitFork} title={`This server is the fork ${standing.own}`}>
        Its changes do not reach its source. Reset or drop it in the console of the source.
      </Empty>
    );
  return (
    <div className="page-body">
      {standing?.may === false && <Note>Only superusers and members of pg_create_fork create forks.</Note>}
      <Card
        title="Forks"
        aside={
          standing?.may && (
            <DialogButton variant="primary" icon={GitFork} dialog={(onClose) => <CreateDialog onClose={onClose} />}>
              New fork
            </DialogButton>
          )
        }
      >
        <Loaded query={forks}>{(rows) => <ForkList rows={rows} />}</Loaded>
      </Card>
    </div>
  );
}

function ForkList({ rows }: { rows: Fork[] }) {
  return (
    <List
      label="Forks"
      stacks
      rows={rows}
      rowKey={({ name }) => name}
      empty={
        <Empty icon={GitFork} title="There are no forks">
          A fork is a writable copy of this server, for a test, a migration or an agent.
        </Empty>
      }
      columns={[
        { title: "Name", cell: ({ name }) => <b>{name}</b> },
        { title: "Owner", cell: ({ owner }) => owner },
        {
          title: "State",
          cell: ({ state, error }) => (
            <Badge hue={error ? "red" : state === "running" ? "green" : "blue"}>{state}</Badge>
          ),
        },
        {
          title: "URL",
          style: "wide",
          cell: ({ url, error }) => (
            <>
              <code>{url}</code>
              {error && <div className="muted">{error}</div>}
            </>
          ),
        },
        { title: "Data as of", cell: ({ as_of }) => as_of && moment(as_of) },
        { title: "Blocks", cell: ({ is_cloned }) => is_cloned !== null && (is_cloned ? "shared" : "copied") },
        { title: "Expires", cell: ({ expires_at }) => (expires_at ? moment(expires_at) : "never") },
        { title: "", style: "number", cell: ({ name }) => <Actions name={name} /> },
      ]}
    />
  );
}

function Actions({ name }: { name: string }) {
  return (
    <>
      <DialogButton
        variant="ghost"
        isSmall
        icon={CalendarClock}
        label={`Renew ${name}`}
        dialog={(onClose) => <RenewDialog name={name} onClose={onClose} />}
      />
      <DialogButton
        variant="ghost"
        isSmall
        icon={RotateCcw}
        label={`Reset ${name}`}
        dialog={(onClose) => (
          <StatementDialog
            title={`Reset ${name}`}
            action="Reset"
            isDangerous
            statements={[`ALTER FORK ${quoteName(name)} RESET`]}
            outcome={outcome}
            onClose={onClose}
          >
            <p>The fork loses its changes, and gets the present data of this server. Its URL stays the same.</p>
          </StatementDialog>
        )}
      />
      <DropButton name={name} sql={`DROP FORK ${quoteName(name)}`}>
        Its sessions end, and its changes are lost.
      </DropButton>
    </>
  );
}

/** Shows the row of `CREATE FORK` or of a reset. */
function outcome(result: Result) {
  const { url, is_cloned } = records<{ url: string; is_cloned: boolean }>(result)[0]!;
  return (
    <>
      <p>
        The fork is ready.{" "}
        {is_cloned ? "It shares its blocks with this server." : "Its blocks were copied, and take new space."}
      </p>
      <pre className="statement">{url}</pre>
      <CopyButton text={() => url}>Copy the URL</CopyButton>
    </>
  );
}

function CreateDialog({ onClose }: Closable) {
  const { superuser } = useSession();
  const [{ name, lifetime, past }, bind] = useForm({ name: "", lifetime: "1 day", past: "" });
  const clauses = `${past && ` AS OF ${quoteText(past)}`}${lifetime && ` VALID FOR ${quoteText(lifetime)}`}`;
  return (
    <StatementDialog
      title="New fork"
      action="Create"
      statements={[name && (!lifetime || hasUnit(lifetime)) && `CREATE FORK ${quoteName(name)}${clauses}`]}
      outcome={outcome}
      onClose={onClose}
    >
      <div className="pair">
        <TextField label="Name" hint="Letters, digits, _ and -." {...bind("name")} />
        <DurationField
          label="Valid for"
          hint={superuser ? "Without it, the fork stays until it is dropped." : "At most a week."}
          {...bind("lifetime")}
        />
      </div>
      {superuser && (
        <TextField
          label="As of"
          placeholder="now"
          hint="A past moment, such as 2027-01-02 09:00+00. It needs an archive."
          {...bind("past")}
        />
      )}
      <Note hue="amber">
        A fork has all data, passwords and tokens of this server. Later revocations do not reach it.
      </Note>
    </StatementDialog>
  );
}

function RenewDialog({ name, onClose }: Closable & { name: string }) {
  const [{ lifetime }, bind] = useForm({ lifetime: "1 day" });
  return (
    <StatementDialog
      title={`Renew ${name}`}
      action="Renew"
      statements={[hasUnit(lifetime) && `ALTER FORK ${quoteName(name)} VALID FOR ${quoteText(lifetime)}`]}
      onClose={onClose}
    >
      <DurationField label="Valid for" hint="The time counts from now." {...bind("lifetime")} />
    </StatementDialog>
  );
}
