// The SDK's public names. The React hooks are in `react.ts`.

export {
  Client,
  connect,
  type Driver,
  type QueryOptions,
  type Result,
  type Statement,
  type Transaction,
} from "./client.js";
export { DatabaseError, type Problem } from "./error.js";
export type { ClientOptions } from "./http.js";
export type { LiveQuery, LiveState } from "./live.js";
export type { Observable } from "./observable.js";
export { deleteReplica, openReplica, type Replica, type ReplicaOptions } from "./replica/replica.js";
export type { Table, Writer } from "./replica/table.js";
export type { Refusal, ReplicaStatus, Subscription } from "./replica/types.js";
export type { Column, Row } from "./values.js";
