// JSON that keeps 64-bit integers exact: those that a double cannot hold become `bigint`.

export type Value = null | boolean | number | bigint | string | Value[] | { [key: string]: Value };

const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };

function keepInteger(_: string, value: unknown, context?: { source?: string }) {
  const isRounded = typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? "");
  return isRounded ? BigInt(context!.source!) : value;
}

export function parseJson<T>(text: string): T {
  // A reviver is many times slower, and few texts need it.
  return /(?<![.\d])\d{16}/.test(text) ? JSON.parse(text, keepInteger) : JSON.parse(text);
}

export const toJson = (value: unknown, indent?: number) =>
  JSON.stringify(value, (_, part) => (typeof part === "bigint" ? rawJSON(String(part)) : part), indent);
