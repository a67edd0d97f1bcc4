// JSON that keeps numbers exact. Integers that a double cannot hold become `bigint`. Other numbers keep their digits for
// `toJson`, so `1.10` does not become `1.1`.

export type Value = null | boolean | number | bigint | string | Value[] | { [key: string]: Value };

const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };

/** For each parsed array or object, the texts of the numbers that JavaScript would write differently. */
const sources = new WeakMap<object, Map<string, string>>();

function keepNumber(this: object, key: string, value: unknown, context?: { source?: string }) {
  const source = context?.source;
  if (typeof value !== "number" || !source) return value;
  if (!Number.isSafeInteger(value) && /^-?\d+$/.test(source)) return BigInt(source);
  if (source !== String(value)) sources.set(this, (sources.get(this) ?? new Map()).set(key, source));
  return value;
}

/** Finds many digits, a trailing zero, a tiny fraction or an exponent. */
const UNUSUAL_NUMBER = /[\d.]{16}|\.\d*0[,\]}\s]|\.0{6}|\d[eE][+-]?\d+[,\]}\s]/;

export function parseJson<T>(text: string): T {
  // A reviver is many times slower, and few texts need it.
  return UNUSUAL_NUMBER.test(text) ? JSON.parse(text, keepNumber) : JSON.parse(text);
}

/** Returns `part`, which is `holder[key]`, in a form that `toJson` writes with the digits that it was parsed from. */
export function withDigits<T>(holder: object, key: string | number, part: T): T {
  const source = sources.get(holder)?.get(String(key));
  return source && Number(source) === part ? (rawJSON(source) as T) : part;
}

function exactNumber(this: object, key: string, part: unknown) {
  return typeof part === "bigint" ? rawJSON(String(part)) : withDigits(this, key, part);
}

export const toJson = (value: unknown, indent?: number) => JSON.stringify(value, exactNumber, indent);
