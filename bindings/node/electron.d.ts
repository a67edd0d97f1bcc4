import type { Connection, DatabaseError } from "./index.js";
import type { Port } from "./renderer.js";

export * from "./renderer.js";

export interface HostOptions {
  /** The role of the renderer's restricted sessions. It needs no password and no LOGIN, and cannot be a superuser. */
  role: string;
  /** What `auth.jwt()` returns beside the role. `sub` is the subject, which `auth.uid()` returns and which has its own budget. */
  claims?: { sub?: string; [name: string]: unknown };
}

/** It ends when either side closes the port, when the renderer breaks the protocol, and with its connection. */
export interface Host {
  /** Resolves when the port's transactions and live queries have ended, to the error that ended them if there was one. */
  readonly closed: Promise<DatabaseError | undefined>;
  /** Closes the port, and ends its transactions and live queries. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

/**
 * Serves the renderer at the other end of `port` from the embedded node of `connection`. Rejects, and closes the port, with 22023
 * if the role does not exist, with 28000 if it is a superuser, and with 0A000 if the connection is to a server.
 */
export function host(connection: Connection, port: Port, options: HostOptions): Promise<Host>;
