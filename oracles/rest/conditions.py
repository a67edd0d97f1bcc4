"""Random fields and conditions, each as the calls of supabase-js and as SQL."""

import re
from typing import NamedTuple

from .schema import ARRAYS, COMPUTED, RANGES, SCALARS, TEXTS, Column, as_text, escaped, literal, quote, spelled

COMPARISONS = {"eq": "=", "neq": "<>", "gt": ">", "gte": ">=", "lt": "<", "lte": "<="}
PATTERNS = {"like": "LIKE", "ilike": "ILIKE", "match": "~", "imatch": "~*"}
CONTAINMENTS = {"cs": "@>", "cd": "<@", "ov": "&&"}
POSITIONS = {"sl": "<<", "sr": ">>", "nxl": "&>", "nxr": "&<", "adj": "-|-"}
METHODS = {"match": "regexMatch", "imatch": "regexIMatch", "cs": "contains", "cd": "containedBy", "ov": "overlaps"}
METHODS |= {"sl": "rangeLt", "sr": "rangeGt", "nxl": "rangeGte", "nxr": "rangeLte", "adj": "rangeAdjacent"}
SEARCHES = [
    ("fts", None, "to_tsquery", ["fox", "red & !dog", "fox | run", "jump:*"]),
    ("plfts", "plain", "plainto_tsquery", ["red foxes", "dogs", "the"]),
    ("phfts", "phrase", "phraseto_tsquery", ["red fox", "dogs run"]),
    ("wfts", "websearch", "websearch_to_tsquery", ["fox -red", '"red fox" or run']),
]
PATHS = {
    "json": [["a"], ["b", "c"], ["l", 1, "c"], ["l", -1], [0], ["k y"], ["none"]],
    "place": [["city"], ["zip"]],
    "int[]": [[0], [-1]],
    "text[]": [[1]],
}
PATHS["jsonb"] = PATHS["json"]


class Field(NamedTuple):
    """A column, a computed column or a JSON path. `name` is its key in a result."""

    url: str
    sql: str
    name: str
    column: Column


def plain_field(column, alias):
    return Field(spelled(column.name), f"{alias}.{quote(column.name)}", column.name, column)


def some_field(draw, table, alias):
    if table.name in COMPUTED and draw.random() < 0.08:
        name, type_, sql = draw.choice(COMPUTED[table.name])
        return Field(name, sql.format(alias), name, Column(name, type_))
    field = plain_field(draw.choice(table.columns), alias)
    type_ = field.column.type
    if type_ not in PATHS or draw.random() < 0.5:
        return field
    path, is_text = draw.choice(PATHS[type_]), draw.random() < 0.6
    url, sql, name = field.url, field.sql if "json" in type_ else f"to_jsonb({field.sql})", field.name
    for number, step in enumerate(path, 1):
        arrow, is_key = "->>" if is_text and number == len(path) else "->", isinstance(step, str)
        url += arrow + (spelled(step) if is_key else str(step))
        sql, name = f"({sql} {arrow} {literal(step) if is_key else step})", step if is_key else name
    # Before a closing parenthesis, PostgREST takes a last number for a key.
    if not is_key:
        return field._replace(url=url + "::text", sql=f"{sql}::text", name=name, column=Column(name, "indexed"))
    if is_text:
        return Field(url, sql, name, Column(name, "text", "", ["1", "2", "x", "a,b", "Oslo", "red fox", "true"]))
    return Field(
        url, sql, name, Column(name, "json" if type_ == "json" else "jsonb", "", [1, 2, "x", True, {"c": "x"}])
    )


def comparable_field(draw, table, alias):
    """A field for a condition or an order, where a URL has no casts."""
    field = some_field(draw, table, alias)
    if field.column.type == "indexed":
        return field._replace(url=field.url.removesuffix("::text"), column=Column(field.name, "json"))
    return field


class Test(NamedTuple):
    """A test of one field. `call` is the method that is made for it, with its arguments after the column."""

    operator: str
    value: str
    sql: str
    call: list | None = None

    def in_tree(self):
        """The value inside of `or` and `and`."""
        is_bare = self.operator in ("in", "is") or re.fullmatch(r"\{[^{}]*\}|[^,()\"{ ]+", self.value)
        return self.value if is_bare else escaped(self.value)


def null_test(draw, field):
    word = draw.choice(["null", "not_null", *["true", "false", "unknown"] * (field.column.type == "boolean")])
    call = {"null": ["is", None], "true": ["is", True], "false": ["is", False]}.get(word)
    return Test("is", word, f"{field.sql} IS {word.replace('_', ' ')}", call)


def comparison(draw, field):
    text = as_text(field.column.value(draw), field.column.type)
    if draw.random() < 0.15:
        return Test("isdistinct", text, f"{field.sql} IS DISTINCT FROM {literal(text)}", ["isDistinct", text])
    operator = draw.choice(list(COMPARISONS))
    return Test(operator, text, f"{field.sql} {COMPARISONS[operator]} {literal(text)}", [operator, text])


def membership(draw, field):
    texts = [as_text(field.column.value(draw)) for _ in range(draw.choice([0, 1, 2, 4]))]
    texts = [text for text in texts if text]
    if texts and draw.random() < 0.3:
        operator, word = draw.choice(["eq", "gt", "gte", "lt", "lte"]), draw.choice(["any", "all"])
        parts = [f"{field.sql} {COMPARISONS[operator]} {literal(text)}" for text in texts]
        if not re.search("[{}]", "".join(texts)):
            return Test(f"{operator}({word})", as_text(texts), (" OR " if word == "any" else " AND ").join(parts))
    sql = " OR ".join(f"{field.sql} = {literal(text)}" for text in texts) or "false"
    # supabase-js does not escape these.
    call = None if any(re.search(r'["\\]|^ ', text) for text in texts) else ["in", texts]
    return Test("in", f"({','.join(map(escaped, texts))})", sql, call)


def pattern(draw, field):
    operator = draw.choice(list(PATTERNS))
    is_like = "like" in operator
    texts = draw.sample(["*o*", "r%", "_", "*ED*", "a_b", "%s", "grö*"] if is_like else ["^r", "o+", "[A-Z]", "x$"], 2)
    parts = [f"{field.sql} {PATTERNS[operator]} {literal(text.replace('*', '%'))}" for text in texts]
    if draw.random() < 0.4:
        return Test(operator, texts[0], parts[0], [METHODS.get(operator, operator), texts[0]])
    word = draw.choice(["any", "all"])
    call = [f"{operator}{word.title()}Of", texts] if is_like else None
    return Test(f"{operator}({word})", as_text(texts), (" OR " if word == "any" else " AND ").join(parts), call)


def containment(draw, field):
    type_, value = field.column.type, field.column.value(draw)
    operators = CONTAINMENTS | POSITIONS if type_ in RANGES else CONTAINMENTS
    operator, text = draw.choice(["cs", "cd"] if type_ == "jsonb" else list(operators)), as_text(value, type_)
    is_plain = isinstance(value, dict) or type_ == "int[]" and None not in value
    call = [METHODS[operator], value if is_plain else text]
    return Test(operator, text, f"{field.sql} {operators[operator]} {literal(text)}", call)


def search(draw, field):
    operator, kind, function, queries = draw.choice(SEARCHES)
    config, query = draw.choice([None, "english", "simple"]), draw.choice(queries)
    first = f"{literal(config)}, " if config else ""
    words = field.sql if field.column.type == "tsvector" else f"to_tsvector({first}{field.sql})"
    options = {name: value for name, value in (("config", config), ("type", kind)) if value}
    operator += f"({config})" if config else ""
    return Test(operator, query, f"{words} @@ {function}({first}{literal(query)})", ["textSearch", query, options])


def some_test(draw, field):
    type_, makers = field.column.type, [null_test]
    makers += [comparison] * 3 * (type_ in SCALARS | ARRAYS | {"jsonb"}) + [membership] * 2 * (type_ in SCALARS)
    makers += [pattern] * 4 * (type_ in TEXTS) + [containment] * 8 * (type_ in RANGES | ARRAYS | {"jsonb"})
    makers += [search] * {"tsvector": 9, "text": 2, "jsonb": 1}.get(type_, 0)
    return draw.choice(makers)(draw, field)


def tree(draw, table, alias, word, leaves, depth=0):
    """The inside of `or(…)` or `and(…)`, and its SQL. `leaves` are further pairs of that kind to choose from."""
    parts = []
    for _ in range(draw.randint(1, 3)):
        negation = "not." * (draw.random() < 0.25)
        if leaves and draw.random() < 0.4:
            parts.append(draw.choice(leaves))
            continue
        if depth < 2 and draw.random() < 0.25:
            inner = draw.choice(["and", "or"])
            url, sql = tree(draw, table, alias, inner, leaves, depth + 1)
            url = f"{negation}{inner}({url})"
        else:
            field = comparable_field(draw, table, alias)
            test = some_test(draw, field)
            url, sql = f"{field.url}.{negation}{test.operator}.{test.in_tree()}", test.sql
        parts.append((url, f"NOT ({sql})" if negation else sql))
    return ",".join(url for url, _ in parts), f" {word} ".join(f"({sql})" for _, sql in parts)


def scope(draw, path):
    """The option that applies a call to an embedded table."""
    return {draw.choice(["referencedTable", "foreignTable"]): ".".join(path)} if path else {}


def condition(draw, table, alias, path=(), leaves=()):
    """A call and its SQL. `path` leads to an embedded table."""
    if leaves or draw.random() < 0.2:
        url, sql = tree(draw, table, alias, "or", leaves)
        if draw.random() < 0.15:
            return ["or", url, {"referencedTable": ".".join([*path, "not"])}], f"NOT ({sql})"
        return ["or", url, scope(draw, path)], f"({sql})"
    field = comparable_field(draw, table, alias)
    test, name, form = some_test(draw, field), ".".join([*path, field.url]), draw.random()
    if form < 0.25:
        call = ["not", name, test.operator, test.value]
        if test.operator == "in" and test.call:
            call = ["notIn", name, test.call[1]]
        return call, f"NOT ({test.sql})"
    if form < 0.4 or not test.call:
        return ["filter", name, test.operator, test.value], f"({test.sql})"
    if form < 0.7 and test.operator == "eq":
        return ["match", {name: test.value}], f"({test.sql})"
    return [test.call[0], name, *test.call[1:]], f"({test.sql})"
