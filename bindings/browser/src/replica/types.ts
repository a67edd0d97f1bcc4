// What the parts of a replica share.

import type { DatabaseError } from "../error.js";
import type { Column, Row } from "../values.js";

/** The part of a table that a replica keeps. Row policies narrow it further. */
export interface Subscription {
  /** A SQL condition, in which `$1`, `$2`, … are `params`. */
  where?: string;
  params?: readonly unknown[];
  /** The default is all that the role may read. The key is always included. */
  columns?: readonly string[];
}

export interface Schema {
  key: string[];
  columns: Column[];
  counters: string[];
}

/** A change whose transaction the server has refused, and that the replica has taken back. Its values are those that were sent. */
export interface Refusal {
  /** What the write has returned. */
  number: number;
  table: string;
  op: "insert" | "update" | "delete";
  key: Row;
  set?: Row;
  add?: Record<string, number | bigint>;
  /** The SQLSTATE. */
  code: string;
  message: string;
  detail?: string;
}

export interface Connection {
  /** `failed`: the server answers with an error, such as for an expired token. As when `offline`, the replica tries again. */
  connection: "connecting" | "online" | "offline" | "failed" | "closed";
  /** Why it is offline, or has failed. */
  error?: DatabaseError;
}

export interface ReplicaStatus extends Connection {
  /** The number of local changes that have not come back from the server. */
  pending: number;
  /** Oldest first. They stay, also over a reload, until they are dismissed. */
  refused: readonly Refusal[];
}
