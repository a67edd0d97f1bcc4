// Reads what the synchronous API must know of SQL text: where statements end, their placeholders, and their kinds.
//
// The tokens are those of PostgreSQL's dialect. `?` and `@` are also operators there, and `:` makes a slice. So they begin a
// placeholder only where an operand is expected. The server parses the statement.
"use strict";

const LETTER = String.raw`[A-Za-z_\u0080-\uffff]`;
const NAME = String.raw`[\w\u0080-\uffff]`;
const TOKEN = new RegExp(
  [
    String.raw`(?<space>[ \t\n\r\f\v]+|--[^\n\r]*)`,
    String.raw`(?<comment>/\*)`,
    String.raw`(?<string>[eE]?')`,
    String.raw`(?<quoted>")`,
    String.raw`(?<dollar>\$(?:${LETTER}${NAME}*)?\$)`,
    String.raw`(?<word>${LETTER}[\w$\u0080-\uffff]*)`,
    String.raw`(?<number>\.?\d[\w.]*)`,
    String.raw`(?<placeholder>\?\d*|\$${NAME}+|[:@]${LETTER}${NAME}*)`,
    String.raw`(?<symbol>::|@[@?]|<@|[^])`,
  ].join("|"),
  "y",
);
const KINDS = ["space", "comment", "string", "quoted", "dollar", "word", "number", "placeholder", "symbol"];

/** The keywords that an operand can follow. */
const BEFORE_OPERAND = new Set(
  `all and any asymmetric between both by case distinct else escape first for from glob groups having ilike in leading like limit next
   not of offset on or placing range return returning rows select similar some symmetric then to trailing using variadic when where
   zone`.split(/\s+/),
);
const WRITES = ["insert", "update", "delete", "merge", "upsert"];
const QUERIES = ["select", "values", "table"];
const CONTROLS = ["begin", "start", "commit", "end", "rollback", "abort", "savepoint", "release"];
const INSPECTIONS = ["show", "describe", "desc", "summarize", "explain"];
/** The constructs that give several expressions one type. */
const UNIFIERS = "array case coalesce except greatest ifnull intersect least nullif union".split(" ");
/** Statements that return no rows, except for `CREATE TOKEN`. */
const SILENT =
  `alter analyze comment create deallocate declare discard do drop grant lock notify prepare refresh reindex reset revoke
  set truncate vacuum`.split(/\s+/);

/** The position after the closing quote. A quote that is not closed reaches to the end, and the server reports it. */
function endOfQuoted(sql, from, quote, hasEscapes) {
  for (let at = from; at < sql.length; at++) {
    if (hasEscapes && sql[at] === "\\") at++;
    else if (sql[at] === quote && sql[++at] !== quote) return at;
  }
  return sql.length;
}

/** Undefined if the comment is not closed. */
function endOfComment(sql, from) {
  const marks = /\/\*|\*\//g;
  marks.lastIndex = from;
  for (let [depth, mark] = [1]; (mark = marks.exec(sql));) {
    depth += mark[0] === "/*" ? 1 : -1;
    if (depth === 0) return marks.lastIndex;
  }
}

/** Yields the tokens without spaces and comments. `word` is a keyword or a plain name in lower case. `depth` counts parentheses. */
function* tokens(sql) {
  let [depth, braces, last] = [0, 0];
  for (let start = 0, end; start < sql.length; start = end) {
    TOKEN.lastIndex = start;
    const { 0: text, groups } = TOKEN.exec(sql);
    let kind = KINDS.find(name => groups[name] !== undefined);
    end = start + text.length;
    if (kind === "comment") {
      const after = endOfComment(sql, end);
      [kind, end] = after ? ["space", after] : ["symbol", sql.length];
    } else if (kind === "string" || kind === "quoted") {
      // In the braces of a document, double quotes make a string as in JSON.
      end = endOfQuoted(sql, end, text.at(-1), kind === "string" ? text.length > 1 : braces > 0);
    } else if (kind === "dollar") {
      const close = sql.indexOf(text, end);
      [kind, end] = ["string", close < 0 ? sql.length : close + text.length];
    } else if (kind === "placeholder" && text[0] === ":" && braces > 0 && last.kind !== "symbol") {
      // The colon after a key of a document.
      [kind, end] = ["symbol", start + 1];
    }
    if (kind === "space") continue;
    if (text === ")") depth--;
    braces += (text === "{") - (text === "}");
    // After a dot or AS, a keyword is a name.
    const word = kind === "word" && last?.text !== "." ? text.toLowerCase() : undefined;
    yield (last = { kind, text: sql.slice(start, end), word, start, end, depth, isLabel: last?.word === "as" });
    if (text === "(") depth++;
  }
}

const definesRoutine = all => /^create (or replace )?(function|procedure) /.test(wordsOf(all.slice(0, 5)) + " ");
const wordsOf = all => all.map(token => token.word ?? token.text).join(" ");

/** Yields the tokens of each statement. A semicolon in parentheses or in `BEGIN ATOMIC … END` ends none. */
function* split(sql) {
  let [all, blocks] = [[], 0];
  for (const token of tokens(sql)) {
    if (token.text === ";" && token.depth <= 0 && blocks === 0) {
      if (all.length > 0) yield all;
      all = [];
      continue;
    }
    if (blocks > 0 && !token.isLabel) blocks += (token.word === "case") - (token.word === "end");
    if (token.word === "atomic" && all.at(-1)?.word === "begin" && definesRoutine(all)) blocks++;
    all.push(token);
  }
  if (all.length > 0) yield all;
}

function isPlaceholder(token, before, after) {
  if (token.kind !== "placeholder") return false;
  if (token.text[0] === "$") return true;
  if (token.text === "?" && after?.kind === "string") return false;
  const followsOperand = before?.kind === "symbol" ? ")]}".includes(before.text) : before && !BEFORE_OPERAND.has(before.word);
  // An operator has an operand on its right too.
  const isLast = !after || ",)".includes(after.text) || ["as", "from"].includes(after.word);
  return !followsOperand || (token.text[0] === "?" && isLast);
}

/** Returns the positions of the tokens in the operands of all divisions. */
function divided(all) {
  const found = new Set();
  const nesting = ({ text, word, isLabel }) =>
    "([".includes(text) || (word === "case" && !isLabel) ? 1 : ")]".includes(text) || (word === "end" && !isLabel) ? -1 : 0;
  const isSign = at => "+-".includes(all[at].text);
  /** `step` is -1 for the dividend, which is the whole product before the slash, and 1 for the divisor. */
  const walk = (from, step) => {
    const joiners = step < 0 ? ["*", "/", "%", "::", "."] : ["::", "."];
    for (let [at, depth, needsOperand] = [from + step, 0, true]; all[at]; at += step) {
      const { text, kind, word } = all[at];
      const change = nesting(all[at]) * step;
      if (depth === 0) {
        if (change < 0) return;
        const isJoiner = joiners.includes(text);
        const isUnary = isSign(at) && (step > 0 ? needsOperand : joiners.includes(all[at - 1]?.text));
        // The name of a function, or its arguments.
        const isCall = step > 0 ? change > 0 : kind === "word" && all[at + 1].text === "(" && !BEFORE_OPERAND.has(word);
        const isOperand = needsOperand && (kind !== "symbol" || change > 0);
        if (!isJoiner && !isUnary && !isCall && !isOperand) return;
        needsOperand = isJoiner || (isUnary && step > 0);
      }
      depth += change;
      found.add(at);
    }
  };
  for (const [at, { text }] of all.entries()) if (text === "/") for (const step of [-1, 1]) walk(at, step);
  return found;
}

/** Finds the placeholders. `names` has one entry for each value, which is undefined for `?`. A name that recurs is one value. */
function placeholders(all) {
  const [names, uses] = [[], []];
  if (definesRoutine(all) || all[0].word === "prepare") return { names, uses };
  /** The token before each open parenthesis. */
  const openers = [];
  const inDivision = divided(all);
  let before;
  for (const [at, token] of all.entries()) {
    if (token.text === "(") openers[token.depth] = all[at - 1];
    if (!isPlaceholder(token, before, all[at + 1])) {
      before = /^[?:@]$/.test(token.text) ? { kind: "symbol", text: token.text } : token;
      continue;
    }
    const number = /^[?$]\d+$/.test(token.text) ? Number(token.text.slice(1)) : undefined;
    if (number < 1 || number > 65535) throw new RangeError(`the number of ${token.text} must be between 1 and 65535`);
    const known = number ? number - 1 : token.text === "?" ? -1 : names.indexOf(token.text);
    const index = known < 0 ? names.length : known;
    names[index] ??= token.text === "?" ? undefined : token.text;
    // In `:id IS NULL OR id = :id` the first use has no type, so it becomes a parameter of its own.
    const isTested =
      /^(is (not )?null|isnull|notnull)\b/.test(wordsOf(all.slice(at + 1, at + 4))) &&
      (before?.word || "(,".includes(before?.text));
    const opener = "(,".includes(before?.text) && ",)".includes(all[at + 1]?.text) ? openers[token.depth - 1] : undefined;
    const list = opener?.word === "in" ? opener : undefined;
    const isAssigned =
      token.depth === 0 ? before?.text === "=" : token.depth === 1 && (opener?.word === "values" || opener?.text === ",");
    // A value that is only compared does not decide the type of a quotient.
    const isCompared = isTested || list || ("=<>".includes(before?.text) && !"+-*/%::".includes(all[at + 1]?.text));
    const isDivided = inDivision.has(at) && !isCompared;
    uses.push({ start: token.start, end: token.end, index, isTested: Boolean(isTested), list, isAssigned, isDivided });
    before = token;
  }
  return { names: [...names], uses };
}

/** One statement. */
class StatementText {
  #source;
  #tokens;
  #uses;
  /** The tokens outside of parentheses, from the main keyword on. */
  #outer;

  /** Yields the statements of a script. */
  static *all(source) {
    for (const own of split(source)) yield new StatementText(source, own);
  }

  constructor(source, all) {
    [this.#source, this.#tokens] = [source, all];
    ({ names: this.names, uses: this.#uses } = placeholders(all));
    const outer = all.filter(token => token.depth === 0 && !token.isLabel);
    const isMain = token => [...WRITES, ...QUERIES].includes(token.word);
    const isAfterWith = (token, at) => isMain(token) && ![",", "with", "recursive"].includes(wordsOf([outer[at - 1]]));
    const main = all[0].word === "with" ? outer.findIndex(isAfterWith) : 0;
    this.#outer = outer.slice(Math.max(main, 0));
    /** The main keyword, in lower case. */
    this.verb = main < 0 || all[0].text === "(" ? "select" : this.#outer[0]?.word;
    /** The first tokens, with single spaces between them. */
    this.head = wordsOf(all.slice(0, 8));
    this.isControl = CONTROLS.includes(this.verb);
    this.isWrite = WRITES.includes(this.verb);
    this.isQuery = QUERIES.includes(this.verb) && !this.#find("into");
    this.hasReturning = this.isWrite && Boolean(this.#find("returning"));
    this.unifiesTypes = all.some(token => UNIFIERS.includes(token.word) || (token.word === "values" && token.depth > 0));
    const writesInside = all.some(
      (token, at) => WRITES.includes(token.word) && (this.verb === "explain" || all[at - 1]?.text === "("),
    );
    this.isReadOnly = this.isControl || ((this.isQuery || INSPECTIONS.includes(this.verb)) && !writesInside);
    const isSilent = this.isControl || QUERIES.includes(this.verb) || (SILENT.includes(this.verb) && all[1]?.word !== "token");
    this.returnsRows = this.isWrite ? this.hasReturning : this.isQuery || !isSilent;
    /** The index of the value for each parameter of the server, which cannot have a parameter that is not used. */
    this.indexes = [];
    /** The positions of the server's parameters that are part of a dividend or a divisor. */
    this.divided = new Set();
    const numbers = new Map();
    for (const use of this.#uses) {
      // A value can have another type in a division than in its other places.
      const key = `${use.index} ${use.isDivided}`;
      use.number = (!use.isTested && numbers.get(key)) || this.indexes.push(use.index);
      if (!use.isTested) numbers.set(key, use.number);
      if (use.isDivided && (this.isQuery || this.isWrite)) this.divided.add(use.number - 1);
    }
    /** The statement for the server. */
    this.sql = this.withTexts([]);
  }

  /** The statement for the server, in which the parameters with these numbers are cast to text. */
  withTexts(numbers) {
    const parameter = ({ number, isTested }) => ` $${number}${isTested || numbers.includes(number) ? "::text" : ""} `;
    return this.#written(parameter, this.#tokens[0].start, this.#tokens.at(-1).end);
  }

  /** The statement with a cast for each parameter that has one of `types`. The position of an error does not depend on them. */
  withTypes(types) {
    const parameter = ({ number, isTested }) => {
      const type = isTested ? "text" : types[number - 1];
      return (type ? ` ($${number}::${type})` : ` $${number}`).padEnd(" ($65535::boolean) ".length);
    };
    return this.#written(parameter, this.#tokens[0].start, this.#tokens.at(-1).end);
  }

  /** The positions of the server's parameters. Those of one list after IN form a group, and each other one is alone. */
  groups() {
    const groups = Map.groupBy(this.#uses, use => use.list ?? use.number);
    return Array.from(groups.values(), uses => uses.map(use => use.number - 1));
  }

  /** Whether the server's parameter at this position is the whole value of a column, in VALUES or SET. */
  isAssigned(at) {
    return this.isWrite && this.#uses.some(use => use.number === at + 1 && use.isAssigned);
  }

  /** The tokens after the first keyword. */
  get rest() {
    return this.#tokens.slice(1);
  }

  #find(word) {
    return this.#outer.find(token => token.word === word);
  }

  #written(replacement, start, end) {
    let [text, at] = ["", start];
    for (const use of this.#uses.filter(own => own.start >= start && own.end <= end)) {
      text += this.#source.slice(at, use.start) + replacement(use);
      at = use.end;
    }
    return text + this.#source.slice(at, end);
  }

  /** The whole source, with `replacement(index)` for each placeholder. */
  expanded(replacement) {
    return this.#written(use => replacement(use.index), 0, this.#source.length);
  }

  /** The table of an INSERT as it is written, and whether the statement can update a row instead. */
  insertion() {
    if (this.verb !== "insert" || this.#outer[1]?.word !== "into") return undefined;
    let count = 1;
    while (this.#outer[2 + count]?.text === ".") count += 2;
    const table = this.#outer
      .slice(2, 2 + count)
      .map(token => token.text)
      .join("");
    return { table, canUpdate: Boolean(this.#find("conflict") && this.#find("update")) };
  }

  /** A query without rows and without effects that has the columns of this statement. Undefined if there is none. */
  probe() {
    const last = this.#tokens.at(-1).end;
    const part = (start, end) => this.#written(() => " NULL ", start, end);
    if (this.isQuery && this.isReadOnly) return `SELECT * FROM (${part(this.#tokens[0].start, last)}) AS probe LIMIT 0`;
    if (!this.hasReturning || this.#tokens[0].word === "with" || this.verb === "merge") return undefined;
    const after = this.#outer.slice(this.verb === "update" ? 1 : 2);
    const until = (from, ends) => from.find(token => ends.includes(token.word ?? token.text)).start;
    const ends = ["(", "set", "using", "where", "returning", "default", "overriding", "with", ...QUERIES];
    const tables = [part(after[0].start, until(after, ends))];
    const isJoined = (token, at) =>
      token.word === (this.verb === "update" ? "from" : "using") && after[at - 1].word !== "distinct";
    const joined = this.verb === "insert" ? -1 : after.findIndex(isJoined);
    const returning = this.#find("returning");
    if (joined >= 0 && after[joined].start < returning.start) {
      tables.push(part(after[joined].end, until(after.slice(joined), ["where", "returning"])));
    }
    return `SELECT ${part(returning.end, last)} FROM ${tables.join(", ")} LIMIT 0`;
  }
}

module.exports = { StatementText };
