// End users: the providers whose JWTs log in, the objects that are opened to them, and their budgets.

import { Fingerprint, Plus } from "lucide-react";
import { useSession } from "../../api/session";
import { count, cut } from "../../format";
import { quoteName, quoteText } from "../../sql/text";
import { SelectField, SetField, TextField, useForm } from "../../ui/fields";
import { RecordsCard } from "../../ui/RecordsCard";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty } from "../../ui/states";
import { useOrdinaryRoles } from "./useRoles";

const EVERY_MS = 5000;

export function Providers() {
  const { superuser } = useSession();
  return (
    <div className="page-body">
      <RecordsCard<{ name: string; issuer: string; audience: string; jwks: string | null; roles: string[] }>
        title="Auth providers"
        aside={
          superuser && (
            <DialogButton variant="primary" icon={Plus} dialog={(onClose) => <ProviderDialog onClose={onClose} />}>
              New provider
            </DialogButton>
          )
        }
        statement={{ sql: "SELECT * FROM ndb_auth_providers ORDER BY name" }}
        rowKey={({ name }) => name}
        empty={
          <Empty icon={Fingerprint} title="There are no auth providers">
            With one, the users of your application log in with the JWTs of your identity provider.
          </Empty>
        }
        columns={[
          { title: "Name", cell: ({ name }) => <b>{name}</b> },
          { title: "Issuer", cell: ({ issuer }) => issuer },
          { title: "Audience", cell: ({ audience }) => audience },
          { title: "Keys", cell: ({ jwks }) => cut(jwks ?? "a shared secret", 60) },
          { title: "Roles", cell: ({ roles }) => roles.join(", ") },
          {
            title: "",
            style: "number",
            cell: ({ name }) =>
              superuser && (
                <DropButton name={name} sql={`DROP AUTH PROVIDER ${quoteName(name)}`}>
                  Its users can no longer log in, and their sessions end.
                </DropButton>
              ),
          },
        ]}
      />
      <RecordsCard<
        Record<"role_name" | "subject", string> & Record<"sessions" | "live_queries" | "requests" | "refusals", number>
      >
        title="Recently active"
        statement={{ sql: "SELECT * FROM ndb_budget_use WHERE subject IS NOT NULL ORDER BY requests DESC LIMIT 20" }}
        everyMs={EVERY_MS}
        empty="No end user was active recently."
        columns={[
          { title: "Subject", cell: ({ subject }) => <b>{subject}</b> },
          { title: "Role", cell: ({ role_name }) => role_name },
          { title: "Sessions", style: "number", cell: ({ sessions }) => count(sessions) },
          { title: "Live queries", style: "number", cell: ({ live_queries }) => count(live_queries) },
          { title: "Requests", style: "number", cell: ({ requests }) => count(requests) },
          { title: "Over budget", style: "number", cell: ({ refusals }) => count(refusals) },
        ]}
      />
      <div className="columns">
        <RecordsCard<{ role_name: string; is_total: boolean; name: string; value: string }>
          title="Budgets"
          statement={{ sql: "SELECT * FROM ndb_budgets ORDER BY 1, 2, 3" }}
          empty="The defaults apply. ALTER ROLE … BUDGET changes them."
          columns={[
            { title: "Role", cell: ({ role_name }) => role_name },
            { title: "For", cell: ({ is_total }) => (is_total ? "all together" : "each subject") },
            { title: "Limit", cell: ({ name }) => <code>{name}</code> },
            { title: "Value", style: "number", cell: ({ value }) => value },
          ]}
        />
        <RecordsCard<{ kind: string; object: string }>
          title="Opened to end users"
          statement={{ sql: "SELECT kind, object FROM ndb_restricted_access ORDER BY 1, 2" }}
          empty="Nothing is opened, so end users reach only tables with row-level security."
          columns={[
            { title: "Name", cell: ({ object }) => object },
            { title: "Kind", cell: ({ kind }) => kind.toLowerCase() },
          ]}
        />
      </div>
    </div>
  );
}

const [KEY_SET, SECRET] = ["URL of the key set", "Shared secret"];

function ProviderDialog({ onClose }: Closable) {
  const options = useOrdinaryRoles().map(({ name }) => name);
  const [{ name, issuer, audience, kind, key, roles }, bind] = useForm({
    name: "",
    issuer: "",
    audience: "",
    kind: KEY_SET,
    key: "",
    roles: [] as string[],
  });
  const isSecret = kind === SECRET;
  const sql = `CREATE AUTH PROVIDER ${quoteName(name)} ISSUER ${quoteText(issuer)} AUDIENCE ${quoteText(audience)}
  ${isSecret ? "SECRET" : "JWKS"} ${quoteText(key)} ROLES (${roles.map(quoteName).join(", ")})`;
  return (
    <StatementDialog
      title="New auth provider"
      action="Create"
      statements={[name && issuer && audience && key && roles.length > 0 && sql]}
      secret={isSecret ? key : undefined}
      onClose={onClose}
    >
      <div className="pair">
        <TextField label="Name" {...bind("name")} />
        <TextField label="Issuer" placeholder="https://login.example.com" {...bind("issuer")} />
        <TextField label="Audience" {...bind("audience")} />
      </div>
      <div className="pair">
        <SelectField label="Verify tokens with" options={[KEY_SET, SECRET]} {...bind("kind")} />
        <TextField label={kind} type={isSecret ? "password" : "text"} autoComplete="new-password" {...bind("key")} />
      </div>
      <SetField
        label={
          options.length
            ? "Roles. A token that names no role gets the one that you mark first."
            : "Create a role for end users first."
        }
        options={options}
        {...bind("roles")}
      />
    </StatementDialog>
  );
}
