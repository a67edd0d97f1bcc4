// The WebAssembly module with the replica's state and merge rules. `wasm/ffi.rs` describes its functions.

import { DatabaseError } from "../error.js";

type Name =
  | "create"
  | "load"
  | "subscribe"
  | "unsubscribe"
  | "edit"
  | "rows"
  | "tables"
  | "effects"
  | "push_request"
  | "pushed"
  | "pull_request"
  | "pulled";

type Exports = Record<Name, (nowMs: number, waitMs: number) => number> & {
  memory: WebAssembly.Memory;
  reserve(bytes: number): number;
  address(): number;
  length(): number;
};

/** Fetches and compiles the module. Bundlers recognize this form of the default address, and copy the file. */
export async function compile(url: string | URL = new URL("./replica.wasm", import.meta.url)) {
  try {
    return await WebAssembly.compile(await (await fetch(url)).arrayBuffer());
  } catch (cause) {
    const hint = "Serve replica.wasm beside the SDK's index.js, or set wasmUrl.";
    throw new DatabaseError({ code: "58P01", message: `could not load ${url}`, hint }, { cause });
  }
}

export class Engine {
  readonly #exports: Exports;

  constructor(instance: WebAssembly.Instance) {
    this.#exports = instance.exports as Exports;
  }

  /** After a `DatabaseError` nothing has changed. After any other exception the engine must be discarded. */
  call(name: Name, argument = "", waitMs = 0): string {
    const exports = this.#exports;
    // A call can grow the memory, which replaces its buffer. Addresses above 2 GiB arrive as negative numbers.
    const bytesAt = (address: number, length: number) => new Uint8Array(exports.memory.buffer, address >>> 0, length);
    const bytes = new TextEncoder().encode(argument);
    bytesAt(exports.reserve(bytes.length), bytes.length).set(bytes);
    const hasSucceeded = exports[name](Date.now(), waitMs);
    const result = new TextDecoder().decode(bytesAt(exports.address(), exports.length()));
    if (!hasSucceeded) throw new DatabaseError(JSON.parse(result));
    return result;
  }
}
