"""Predicts how PostgreSQL prints a definition after its printed text was loaded again.

The text changes in two ways. The parser merges `(a AND b) AND c` into one list, and likewise with `OR`; such text comes
from `BETWEEN` and `IN`. And it moves the cast of an `ARRAY[…]` to the elements; that comes from `IN` over `varchar`.
"""

import re

STRING = r"'(?:[^']|'')*'"
TOKEN = re.compile(rf"""{STRING}|"[^"]*"| AND | OR |.""", re.S)
ELEMENT = rf"(?:{STRING}|NULL)::character varying"


def connective(group):
    return next((part for part in group if part in (" AND ", " OR ")), None)


def text_of(part):
    return part if isinstance(part, str) else f"({''.join(map(text_of, part))})"


def merged(sql):
    """Removes the parentheses of a first operand that has the same connective as its parent."""
    groups = [[]]
    for token in TOKEN.findall(sql):
        if token == "(":
            groups.append([])
        elif token == ")":
            group = groups.pop()
            if connective(group) and isinstance(group[0], list) and connective(group[0]) == group[1]:
                group[:1] = group[0]
            groups[-1].append(group)
        else:
            groups[-1].append(token)
    (whole,) = groups
    return "".join(map(text_of, whole))


def reprinted(sql):
    """The text of SQL statements without comments, after they were loaded and printed again."""
    arrays = rf"\((ARRAY\[{ELEMENT}(?:, {ELEMENT})*\])\)::text\[\]"
    return merged(re.sub(arrays, lambda array: re.sub(ELEMENT, r"(\g<0>)::text", array[1]), sql))


def reprinted_dump(dump):
    """Applies `reprinted` to the output of `pg_dump`, except for its comments, rows and quoted bodies of routines."""
    verbatim = r"(^--.*\n|^COPY .* FROM stdin;\n(?:.*\n)*?\\\.\n|^    AS \$_*\$(?s:.*?)\$_*\$;\n)"
    return "".join(part if at % 2 else reprinted(part) for at, part in enumerate(re.split(verbatim, dump, flags=re.M)))
