import type { Connection } from "./index.js";

export { DatabaseError } from "./index.js";
export type { Connection, Live, Parameter, Requests, Result, Row, Search, Update } from "./index.js";

/** A MessagePort of the web or of Node.js, or Electron's MessagePortMain. */
export interface Port {
  postMessage(message: any): void;
  start(): void;
  close(): void;
}

export interface RendererOptions {
  /** The `SCHEMA` that `ndb generate` has written. If the database does not match, `connect` rejects with 55N02. */
  schema?: object;
}

/**
 * Connects to the host at the other end of `port`. The sessions are restricted, and have the role that the host has named.
 * Closing the connection closes the port.
 */
export function connect(port: Port, options?: RendererOptions): Promise<Connection>;
