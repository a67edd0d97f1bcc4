// Reads the tables and keys of a property graph from its definition, as the server prints it in `ndb_property_graphs`.

import type { Table } from "../api/catalog";
import { significant, unquoteName, type Token } from "./text";

export interface VertexTable {
  alias: string;
  table: Table;
  key: string[];
}

/** An end of an edge: `columns` of the edge table equal `references` of the vertex table. */
export interface EdgeEnd {
  columns: string[];
  vertex: VertexTable;
  references: string[];
}

export interface EdgeTable {
  alias: string;
  table: Table;
  source: EdgeEnd;
  destination: EdgeEnd;
}

export interface Graph {
  name: string;
  vertices: VertexTable[];
  edges: EdgeTable[];
}

/** A token, or a list in parentheses. */
type Part = Token | Part[][];

/** Reads items separated by commas, up to a closing parenthesis. */
function readList(tokens: Iterator<Token>): Part[][] {
  const items: Part[][] = [[]];
  for (let next = tokens.next(); !next.done && next.value.text !== ")"; next = tokens.next()) {
    if (next.value.text === ",") items.push([]);
    else items.at(-1)!.push(next.value.text === "(" ? readList(tokens) : next.value);
  }
  return items;
}

const nameOf = (part?: Part) => (part && !Array.isArray(part) ? unquoteName(part) : "");
const listOf = (part?: Part) => (Array.isArray(part) ? part : []);
const namesOf = (part?: Part) => listOf(part).map(([name]) => nameOf(name));

/** What follows a keyword. Keywords are printed in capitals, and names with capitals are quoted. */
function after(parts: Part[], keyword: string): Part[] {
  const at = parts.findIndex((part) => !Array.isArray(part) && part.text === keyword);
  return at < 0 ? [] : parts.slice(at + 1);
}

/** Elements whose tables are not in `tables`, because the user may not read them, are left out. */
export function parseGraph(name: string, definition: string, tables: Table[]): Graph {
  const [parts = []] = readList(significant(definition).values());
  const element = (item: Part[]) => {
    const [schema, name] = nameOf(item[1]) === "." ? [nameOf(item[0]), nameOf(item[2])] : ["public", nameOf(item[0])];
    const table = tables.find((table) => table.schema === schema && table.name === name);
    return table && { table, alias: nameOf(after(item, "AS")[0]) };
  };
  const vertices = listOf(after(parts, "VERTEX")[1]).flatMap((item) => {
    const found = element(item);
    return found ? [{ ...found, key: namesOf(after(item, "KEY")[0]) }] : [];
  });
  const end = ([, columns, , alias, references]: Part[]) => {
    const vertex = vertices.find((vertex) => vertex.alias === nameOf(alias));
    return vertex && { columns: namesOf(columns), vertex, references: namesOf(references) };
  };
  const edges = listOf(after(parts, "EDGE")[1]).flatMap((item) => {
    const [found, source, destination] = [element(item), end(after(item, "SOURCE")), end(after(item, "DESTINATION"))];
    return found && source && destination ? [{ ...found, source, destination }] : [];
  });
  return { name, vertices, edges };
}
