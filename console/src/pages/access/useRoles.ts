import { useRecords } from "../../api/query";

/** The attributes of a role, by their keywords. */
export const ATTRIBUTES = {
  LOGIN: "can log in",
  SUPERUSER: "superuser",
  CREATEROLE: "creates roles",
  CREATEDB: "creates databases",
  BYPASSRLS: "bypasses policies",
};
export type Attribute = keyof typeof ATTRIBUTES;

export interface Role extends Record<Attribute, boolean> {
  oid: number;
  name: string;
  memberOf: string[];
}

export const isPredefined = ({ name }: Role) => name.startsWith("pg_");

/** All roles, with the predefined ones last. */
export const useRoles = () =>
  useRecords<Role>({
    sql: `SELECT r.oid, rolname AS name, rolcanlogin AS "LOGIN", rolsuper AS "SUPERUSER", rolcreaterole AS "CREATEROLE",
        rolcreatedb AS "CREATEDB", rolbypassrls AS "BYPASSRLS",
        ARRAY (SELECT g.rolname::text FROM pg_auth_members m JOIN pg_roles g ON g.oid = m.roleid WHERE m.member = r.oid ORDER BY 1) AS "memberOf"
      FROM pg_roles r ORDER BY rolname ~ '^pg_', rolname`,
  });

/** The roles that are neither predefined nor superusers. */
export const useOrdinaryRoles = () => useRoles().data?.filter((role) => !isPredefined(role) && !role.SUPERUSER) ?? [];
