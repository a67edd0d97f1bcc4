// Prints what supabase-js offers for `from` and `rpc`, one feature on each line: `method`, `method.option`,
// `method.option=value` for booleans and choices of words, and `operator=name`.
// The methods are those of the builders' prototypes. The rest is from the type declarations.
const { readFileSync } = require("node:fs");
const { parse } = require("@babel/parser");
const { createClient } = require("@supabase/supabase-js");

const file = require.resolve("@supabase/postgrest-js").replace(/\.cjs$/, ".d.cts");
const { body } = parse(readFileSync(file, "utf8"), {
  sourceType: "module",
  plugins: [["typescript", { dts: true }]],
}).program;
const declared = new Map(body.map((node) => node.declaration ?? node).map((node) => [node.id?.name, node]));

/** The alternatives of a type, with aliases resolved. */
function alternatives(type) {
  if (type?.type === "TSUnionType") return type.types.flatMap(alternatives);
  const alias = type?.type === "TSTypeReference" && declared.get(type.typeName.name);
  if (alias?.type === "TSInterfaceDeclaration") return [{ members: alias.body.body }];
  return alias ? alternatives(alias.typeAnnotation) : type ? [type] : [];
}

function choices(type) {
  return alternatives(type).flatMap((own) => (own.type === "TSBooleanKeyword" ? [true, false] : (own.literal?.value ?? [])));
}

function* features(className, method) {
  const signatures = declared.get(className).body.body.filter((member) => member.key?.name === method);
  if (signatures.length === 0) throw new Error(`${className}.${method} is not declared`);
  if (signatures.some((member) => ["private", "protected"].includes(member.accessibility))) return;
  yield method;
  for (const parameter of signatures.flatMap((member) => member.params)) {
    for (const option of alternatives(parameter.typeAnnotation?.typeAnnotation).flatMap((own) => own.members ?? [])) {
      yield `${method}.${option.key.name}`;
      for (const value of choices(option.typeAnnotation.typeAnnotation)) yield `${method}.${option.key.name}=${value}`;
    }
  }
}

const client = createClient("http://127.0.0.1", "key");
const found = ["from", "rpc", "schema"].flatMap((method) => [...features("PostgrestClient", method)]);
for (const builder of [client.from("t"), client.from("t").select(), client.rpc("f")]) {
  for (let own = Object.getPrototypeOf(builder); own !== Object.prototype; own = Object.getPrototypeOf(own)) {
    const methods = Object.getOwnPropertyNames(own).filter((name) => name !== "constructor");
    found.push(...methods.flatMap((method) => [...features(own.constructor.name, method)]));
  }
}
found.push(...choices(declared.get("FilterOperator").typeAnnotation).map((name) => `operator=${name}`));
console.log([...new Set(found)].sort().join("\n"));
