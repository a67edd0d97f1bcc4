// Roles with their attributes, memberships and privileges on tables.

import { Pencil, Plus, UserRound } from "lucide-react";
import { useState } from "react";
import { useCatalog, type Table } from "../../api/catalog";
import { useRecords } from "../../api/query";
import { useSession } from "../../api/session";
import { quoteName, quoteText } from "../../sql/text";
import { Badge, Card } from "../../ui/controls";
import { SetField, TextField, useForm } from "../../ui/fields";
import { List } from "../../ui/List";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Loaded } from "../../ui/states";
import { openIn } from "../query/tabs";
import { RunAsDialog } from "./RunAsDialog";
import { ATTRIBUTES, isPredefined, useRoles, type Attribute, type Role } from "./useRoles";

const KEYWORDS = Object.keys(ATTRIBUTES) as Attribute[];
const PRIVILEGES = ["SELECT", "INSERT", "UPDATE", "DELETE"] as const;

export function Roles() {
  const { user, superuser } = useSession();
  const roles = useRoles();
  const manages = superuser || roles.data?.some(({ name, CREATEROLE }) => name === user && CREATEROLE);
  const actions = (role: Role) => (
    <span className="row">
      {superuser && !role.SUPERUSER && (
        <DialogButton
          isSmall
          icon={UserRound}
          dialog={(onClose) => (
            <RunAsDialog
              first={{ role: role.name }}
              onChoose={(runAs) => openIn("query", { sql: "SELECT current_user", runAs }, role.name)}
              onClose={onClose}
            />
          )}
        >
          Run as this user
        </DialogButton>
      )}
      {!role.SUPERUSER && (
        <DialogButton isSmall dialog={(onClose) => <PrivilegesDialog role={role} onClose={onClose} />}>
          Privileges
        </DialogButton>
      )}
      {(manages || role.name === user) && (
        <DialogButton
          variant="ghost"
          isSmall
          icon={Pencil}
          label={`Change ${role.name}`}
          dialog={(onClose) => <RoleDialog role={role} onClose={onClose} />}
        />
      )}
      {manages && role.name !== user && (
        <DropButton name={role.name} sql={`DROP ROLE ${quoteName(role.name)}`}>
          Its sessions end, and its tokens are dropped. This fails while it owns objects or has privileges.
        </DropButton>
      )}
    </span>
  );
  return (
    <div className="page-body">
      <Card
        title="Roles"
        aside={
          manages && (
            <DialogButton variant="primary" icon={Plus} dialog={(onClose) => <RoleDialog onClose={onClose} />}>
              New role
            </DialogButton>
          )
        }
      >
        <Loaded query={roles}>
          {(rows) => (
            <List
              label="Roles"
              stacks
              rows={rows.filter((role) => !isPredefined(role))}
              rowKey={({ oid }) => oid}
              columns={[
                { title: "Name", cell: ({ name }) => <b>{name}</b> },
                {
                  title: "Attributes",
                  cell: (role) => (
                    <span className="row">
                      {!role.LOGIN && <Badge>no login</Badge>}
                      {KEYWORDS.slice(0, role.SUPERUSER ? 2 : undefined).map(
                        (word) =>
                          role[word] && (
                            <Badge key={word} hue={word === "LOGIN" ? "green" : "amber"}>
                              {ATTRIBUTES[word]}
                            </Badge>
                          ),
                      )}
                    </span>
                  ),
                },
                { title: "Member of", style: "wide", cell: ({ memberOf }) => memberOf.join(", ") },
                { title: "", style: "number", cell: actions },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </div>
  );
}

/** Creates a role, or changes `role`. */
function RoleDialog({ role, onClose }: Closable & { role?: Role }) {
  const groups =
    useRoles()
      .data?.map(({ name }) => name)
      .filter((name) => name !== role?.name) ?? [];
  const old = role?.memberOf ?? [];
  const [form, bind] = useForm({
    name: role?.name ?? "",
    password: "",
    attributes: KEYWORDS.filter((word) => (role ? role[word] : word === "LOGIN")).map((word) => ATTRIBUTES[word]),
    groups: old,
  });
  const name = quoteName(form.name);
  const has = (word: Attribute) => form.attributes.includes(ATTRIBUTES[word]);
  const options = [
    ...KEYWORDS.filter((word) => has(word) !== !!role?.[word]).map((word) => (has(word) ? word : `NO${word}`)),
    ...(form.password ? [`PASSWORD ${quoteText(form.password)}`] : []),
  ];
  const statements = [
    (!role || options.length > 0) && [role ? "ALTER" : "CREATE", "ROLE", name, ...options].join(" "),
    ...form.groups.map((group) => !old.includes(group) && `GRANT ${quoteName(group)} TO ${name}`),
    ...old.map((group) => !form.groups.includes(group) && `REVOKE ${quoteName(group)} FROM ${name}`),
  ];
  return (
    <StatementDialog
      title={role ? `Change ${role.name}` : "New role"}
      action={role ? "Apply" : "Create"}
      statements={form.name ? statements : []}
      secret={form.password}
      onClose={onClose}
    >
      <div className="pair">
        {!role && <TextField label="Name" {...bind("name")} />}
        <TextField
          label="Password"
          type="password"
          autoComplete="new-password"
          placeholder={role ? "unchanged" : "none"}
          {...bind("password")}
        />
      </div>
      <SetField label="Attributes" options={Object.values(ATTRIBUTES)} {...bind("attributes")} />
      <SetField label="Member of" options={groups} {...bind("groups")} />
    </StatementDialog>
  );
}

function PrivilegesDialog({ role, onClose }: Closable & { role: Role }) {
  const tables = useCatalog().data?.tables ?? [];
  const [changes, setChanges] = useState<string[]>([]);
  const held = useRecords<{ key: string; isWhole: boolean; isDirect: boolean; columns: string | null }>({
    sql: `SELECT c.oid || ' ' || p AS key, has_table_privilege($1::oid, c.oid, p) AS "isWhole",
        EXISTS (SELECT FROM aclexplode(c.relacl) a WHERE a.grantee = $1::oid AND a.privilege_type = p) AS "isDirect",
        (SELECT string_agg(attname, ', ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0
          AND NOT attisdropped AND has_column_privilege($1::oid, attrelid, attnum, nullif(p, 'DELETE'))) AS columns
      FROM pg_class c, unnest($2::text[]) p WHERE c.oid = ANY ($3::oid[])
        AND (has_table_privilege($1::oid, c.oid, p) OR has_any_column_privilege($1::oid, c.oid, nullif(p, 'DELETE')))`,
    params: [role.oid, `{${PRIVILEGES}}`, `{${tables.map(({ oid }) => oid)}}`],
  });
  const grants = new Map(held.data?.map((grant) => [grant.key, grant]));

  function cell(table: Table, privilege: string) {
    const grant = grants.get(`${table.oid} ${privilege}`);
    const isDirect = !!grant?.isDirect;
    const sql = `${isDirect ? "REVOKE" : "GRANT"} ${privilege} ON ${table.sql} ${isDirect ? "FROM" : "TO"} ${quoteName(role.name)}`;
    const isChanged = changes.includes(sql);
    return (
      <label className="check">
        <input
          type="checkbox"
          aria-label={`${privilege} on ${table.label}`}
          checked={isDirect !== isChanged}
          disabled={!table.may.grant}
          onChange={() => setChanges(isChanged ? changes.filter((other) => other !== sql) : [...changes, sql])}
        />
        {grant && !isDirect && (
          <small className="muted">{grant.isWhole ? "indirectly" : `only ${grant.columns}`}</small>
        )}
      </label>
    );
  }

  return (
    <StatementDialog title={`Privileges of ${role.name}`} action="Apply" statements={changes} onClose={onClose}>
      <p className="muted">
        A mark is a grant to this role itself. A role also has privileges indirectly: as an owner, as a member of
        another role, or through PUBLIC.
      </p>
      <div className="card privileges">
        <Loaded query={held}>
          {() => (
            <List
              label="Privileges"
              rows={tables}
              empty="There are no tables."
              columns={[
                { title: "Table", cell: ({ label }) => label },
                ...PRIVILEGES.map((title) => ({ title, cell: (table: Table) => cell(table, title) })),
              ]}
            />
          )}
        </Loaded>
      </div>
    </StatementDialog>
  );
}
