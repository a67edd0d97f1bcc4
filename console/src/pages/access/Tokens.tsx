// Access tokens. A token's secret is shown once, and is stored nowhere.

import { KeyRound, Plus } from "lucide-react";
import { useRecords } from "../../api/query";
import { useSession } from "../../api/session";
import { moment, parseTime } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { Badge, Card, CopyButton } from "../../ui/controls";
import { DurationField, hasUnit, SelectField, TextField, useForm } from "../../ui/fields";
import { List } from "../../ui/List";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty, Loaded, Note } from "../../ui/states";
import { useRoles } from "./useRoles";

type Token = Record<"name" | "role" | "created" | "valid_until", string> & { restriction: string | null };

const UNRESTRICTED = "all rights of the role";

export function Tokens() {
  return (
    <div className="page-body">
      <Card
        title="Tokens"
        aside={
          <DialogButton variant="primary" icon={Plus} dialog={(onClose) => <TokenDialog onClose={onClose} />}>
            New token
          </DialogButton>
        }
      >
        <Loaded query={useRecords<Token>({ sql: "SHOW TOKENS" })}>
          {(rows) => (
            <List
              label="Tokens"
              stacks
              rows={rows}
              rowKey={({ name, role }) => JSON.stringify([name, role])}
              empty={
                <Empty icon={KeyRound} title="There are no tokens">
                  A script or a service logs in with a token instead of a password.
                </Empty>
              }
              columns={[
                { title: "Name", cell: ({ name }) => <b>{name}</b> },
                { title: "Role", cell: ({ role }) => role },
                {
                  title: "Rights",
                  cell: ({ restriction }) => (
                    <Badge hue={restriction ? "teal" : "grey"}>{restriction || UNRESTRICTED}</Badge>
                  ),
                },
                { title: "Created", cell: ({ created }) => moment(created) },
                {
                  title: "Valid until",
                  cell: ({ valid_until }) =>
                    parseTime(valid_until) < Date.now() ? <Badge hue="red">expired</Badge> : moment(valid_until),
                },
                {
                  title: "",
                  style: "number",
                  cell: ({ name, role }) => (
                    <DropButton name={name} sql={`DROP TOKEN ${quoteName(name)} FOR ${quoteName(role)}`}>
                      Programs that use this token can no longer log in.
                    </DropButton>
                  ),
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </div>
  );
}

function TokenDialog({ onClose }: Closable) {
  const { user, superuser } = useSession();
  const roles = useRoles().data?.filter(({ name, LOGIN }) => name === user || (superuser && LOGIN)) ?? [];
  const [{ name, role, lifetime, rights }, bind] = useForm({
    name: "",
    role: user,
    lifetime: "30 days",
    rights: UNRESTRICTED,
  });
  const isImpossible = rights !== UNRESTRICTED && roles.some(({ name, SUPERUSER }) => name === role && SUPERUSER);
  const sql = `CREATE TOKEN ${quoteName(name)} FOR ${quoteName(role)} VALID FOR ${quoteText(lifetime)}${rights === UNRESTRICTED ? "" : ` ${rights.toUpperCase()}`}`;
  return (
    <StatementDialog
      title="New token"
      action="Create"
      statements={[name && hasUnit(lifetime) && !isImpossible && sql]}
      onClose={onClose}
      outcome={({ rows }) => (
        <>
          <Note hue="amber">Copy the token now. The server keeps only its hash, so it cannot be shown again.</Note>
          <pre className="statement">{String(rows[0]![0])}</pre>
          <CopyButton text={() => String(rows[0]![0])}>Copy the token</CopyButton>
        </>
      )}
    >
      <div className="pair">
        <TextField label="Name" {...bind("name")} />
        <SelectField label="Role" options={roles.map(({ name }) => name)} {...bind("role")} />
      </div>
      <div className="pair">
        <DurationField label="Valid for" {...bind("lifetime")} />
        <SelectField
          label="Rights"
          options={[UNRESTRICTED, "restricted", "restricted read only"]}
          {...bind("rights")}
        />
      </div>
      {isImpossible && (
        <Note hue="amber">
          A superuser's token cannot be restricted. Choose another role that can log in, or create one under Roles.
        </Note>
      )}
    </StatementDialog>
  );
}
