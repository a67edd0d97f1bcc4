// Runs chains of calls with supabase-js. Each line of the input is `[[method, ...arguments], ...]`, and each line of
// the output is the result. Usage: node client.cjs URL KEY
const { createInterface } = require("node:readline");
const { createClient } = require("@supabase/supabase-js");

// The arguments that JSON cannot express.
const SPECIAL = { $signal: () => new AbortController().signal, $fetch: () => fetch };
const revive = (_, value) => (typeof value === "string" && Object.hasOwn(SPECIAL, value) ? SPECIAL[value]() : value);

async function main(url, key) {
  const client = createClient(url, key);
  for await (const line of createInterface({ input: process.stdin })) {
    let builder = client;
    for (const [method, ...values] of JSON.parse(line, revive)) builder = builder[method](...values);
    const request = `${builder.method} ${decodeURIComponent(builder.url.href.slice(url.length).replaceAll("+", " "))}`;
    const result = await builder.then(
      ({ status, data, count, error }) => ({ status, data, count, error }),
      ({ code, message }) => ({ error: { code, message } }),
    );
    console.log(JSON.stringify({ request, ...result }));
  }
}

main(...process.argv.slice(2));
