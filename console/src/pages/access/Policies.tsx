// The row policies of each table.

import { Pencil, Plus, ShieldCheck, UserRound } from "lucide-react";
import { useCatalog, type Table } from "../../api/catalog";
import { useRecords } from "../../api/query";
import { useSession } from "../../api/session";
import { quoteName } from "../../sql/text";
import { Code } from "../../ui/Code";
import { Badge, Card } from "../../ui/controls";
import { CheckField, CodeField, SelectField, SetField, TextField, useForm } from "../../ui/fields";
import { List } from "../../ui/List";
import { DialogButton, DropButton, StatementDialog, type Closable } from "../../ui/StatementDialog";
import { Empty, Loaded } from "../../ui/states";
import { openIn } from "../query/tabs";
import { RunAsDialog } from "./RunAsDialog";
import { useOrdinaryRoles } from "./useRoles";

interface Policy {
  schema: string;
  table: string;
  name: string;
  command: string;
  isRestrictive: boolean;
  roles: string[];
  using: string;
  check: string;
}

const POLICIES = `SELECT schemaname AS schema, tablename AS table, policyname AS name, cmd AS command, permissive = 'RESTRICTIVE' AS "isRestrictive",
  array_remove(roles::text[], 'public') AS roles, coalesce(qual, '') AS using, coalesce(with_check, '') AS check FROM pg_policies ORDER BY 3`;

export function Policies() {
  const tables = useCatalog().data?.tables.filter(({ isTable }) => isTable);
  return (
    <Loaded query={useRecords<Policy>({ sql: POLICIES })}>
      {(all) => {
        if (tables?.length === 0) return <Empty icon={ShieldCheck} title="There are no tables that you can read" />;
        const of = ({ schema, name }: Table) =>
          all.filter((policy) => policy.schema === schema && policy.table === name);
        const open = tables?.filter((table) => !table.hasRowSecurity && of(table).length === 0) ?? [];
        return (
          <div className="page-body policies">
            {tables?.map(
              (table) => !open.includes(table) && <TablePolicies key={table.oid} table={table} policies={of(table)} />,
            )}
            {open.length > 0 && (
              <Card
                title="Without row-level security"
                aside={
                  <small>A role with the privilege sees all rows. End users need GRANT RESTRICTED ACCESS too.</small>
                }
              >
                <List
                  label="Tables without row-level security"
                  rows={open}
                  rowKey={({ oid }) => oid}
                  columns={[
                    { title: "Table", cell: ({ label }) => label },
                    {
                      title: "",
                      style: "number",
                      cell: (table) => (
                        <span className="row">
                          <NewPolicy table={table} />
                        </span>
                      ),
                    },
                  ]}
                />
              </Card>
            )}
          </div>
        );
      }}
    </Loaded>
  );
}

const NewPolicy = ({ table }: { table: Table }) =>
  table.may.alter && (
    <DialogButton
      isSmall
      icon={Plus}
      label={`New policy on ${table.label}`}
      dialog={(onClose) => <PolicyDialog table={table} onClose={onClose} />}
    >
      New policy
    </DialogButton>
  );

function TablePolicies({ table, policies }: { table: Table; policies: Policy[] }) {
  const isOn = table.hasRowSecurity;
  const verb = isOn ? "Turn off" : "Turn on";
  const toggle = (onClose: () => void) => (
    <StatementDialog
      title={`${verb} row-level security`}
      action="Apply"
      isDangerous={isOn}
      statements={[`ALTER TABLE ${table.sql} ${isOn ? "DISABLE" : "ENABLE"} ROW LEVEL SECURITY`]}
      onClose={onClose}
    >
      <p>
        {isOn
          ? "Every role with a privilege on the table will reach all its rows."
          : "Roles will reach only the rows that a policy allows."}
      </p>
    </StatementDialog>
  );
  const tryOut = (onClose: () => void) => (
    <RunAsDialog
      first={{ role: policies[0]?.roles[0] ?? "" }}
      onChoose={(runAs) => openIn("query", { sql: `SELECT * FROM ${table.sql} LIMIT 100`, runAs }, table.label)}
      onClose={onClose}
    />
  );
  return (
    <Card
      title={
        <span className="row">
          {table.label}
          <Badge hue={isOn ? "green" : "red"}>{isOn ? "row-level security" : "policies are not applied"}</Badge>
        </span>
      }
      aside={
        <>
          {table.may.alter && (
            <DialogButton variant="ghost" isSmall dialog={toggle}>
              {verb}
            </DialogButton>
          )}
          {useSession().superuser && (
            <DialogButton isSmall icon={UserRound} label={`Read as a user: ${table.label}`} dialog={tryOut}>
              Read as a user
            </DialogButton>
          )}
          <NewPolicy table={table} />
        </>
      }
    >
      <List
        label={`Policies of ${table.label}`}
        stacks
        rows={policies}
        rowKey={({ name }) => name}
        empty="There is no policy, so all rows are hidden from the roles that policies apply to."
        columns={[
          { title: "Name", cell: ({ name }) => <b>{name}</b> },
          {
            title: "For",
            cell: ({ command, isRestrictive }) => (
              <Badge hue={isRestrictive ? "amber" : "indigo"}>
                {command}
                {isRestrictive && ", restrictive"}
              </Badge>
            ),
          },
          { title: "To", cell: ({ roles }) => roles.join(", ") || "everybody" },
          {
            title: "Condition",
            style: "wide",
            cell: ({ using, check }) => <Code sql={`${using && `USING ${using} `}${check && `WITH CHECK ${check}`}`} />,
          },
          {
            title: "",
            style: "number",
            cell: (policy) =>
              table.may.alter && (
                <span className="row">
                  <DialogButton
                    variant="ghost"
                    isSmall
                    icon={Pencil}
                    label={`Change ${policy.name}`}
                    dialog={(onClose) => <PolicyDialog table={table} policy={policy} onClose={onClose} />}
                  />
                  <DropButton name={policy.name} sql={`DROP POLICY ${quoteName(policy.name)} ON ${table.sql}`}>
                    {policy.isRestrictive
                      ? "Rows that only this policy hides will be reachable."
                      : "Rows that only this policy allows will be out of reach."}
                  </DropButton>
                </span>
              ),
          },
        ]}
      />
    </Card>
  );
}

/** Creates a policy, or replaces `policy`. `ALTER POLICY` could neither change the command nor remove a condition. */
function PolicyDialog({ table, policy, onClose }: Closable & { table: Table; policy?: Policy }) {
  const roles = [...new Set([...useOrdinaryRoles().map(({ name }) => name), ...(policy?.roles ?? [])])];
  const [form, bind] = useForm<Omit<Policy, "schema" | "table">>(
    policy ?? { name: "", command: "ALL", isRestrictive: false, roles: [], using: "", check: "" },
  );
  const [reads, writes] = [form.command !== "INSERT", !["SELECT", "DELETE"].includes(form.command)];
  const conditions = [
    reads && form.using && `\n  USING (${form.using})`,
    writes && form.check && `\n  WITH CHECK (${form.check})`,
  ]
    .filter(Boolean)
    .join("");
  const to = form.roles.map(quoteName).join(", ") || "PUBLIC";
  const statements = [
    policy
      ? `DROP POLICY ${quoteName(policy.name)} ON ${table.sql}`
      : !table.hasRowSecurity && `ALTER TABLE ${table.sql} ENABLE ROW LEVEL SECURITY`,
    `CREATE POLICY ${quoteName(form.name)} ON ${table.sql}${form.isRestrictive ? " AS RESTRICTIVE" : ""} FOR ${form.command} TO ${to}${conditions}`,
  ];
  return (
    <StatementDialog
      title={policy ? `Change ${policy.name}` : `New policy on ${table.label}`}
      action={policy ? "Apply" : "Create"}
      statements={form.name && conditions ? statements : []}
      onClose={onClose}
    >
      <div className="pair">
        <TextField label="Name" {...bind("name")} />
        <SelectField label="Command" options={["ALL", "SELECT", "INSERT", "UPDATE", "DELETE"]} {...bind("command")} />
      </div>
      {roles.length > 0 && (
        <SetField label="Roles, or everybody if none is marked" options={roles} {...bind("roles")} />
      )}
      {reads && <CodeField label="Condition for existing rows" placeholder="owner = auth.uid()" {...bind("using")} />}
      {writes && (
        <CodeField
          label="Condition for new rows"
          placeholder={reads ? "the same" : "owner = auth.uid()"}
          {...bind("check")}
        />
      )}
      <small className="muted">Columns: {table.columns.map(({ name }) => quoteName(name)).join(", ")}</small>
      <CheckField
        label="Restrictive: a row must also pass a policy that is not restrictive"
        {...bind("isRestrictive")}
      />
    </StatementDialog>
  );
}
