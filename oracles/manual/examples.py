"""Extracts the statements of the examples from the HTML manual."""

import html
import os
import re
from dataclasses import dataclass

CHAPTERS = {*range(4, 16), *range(38, 44)}
VERBS = (
    "abort alter analyze begin call checkpoint close cluster comment commit copy create deallocate declare delete "
    "discard do drop end execute explain fetch grant import insert listen load lock merge move notify prepare reassign "
    "refresh reindex release reset revoke rollback savepoint security select set show start table truncate unlisten "
    "update vacuum values with"
)
START = re.compile(rf"^[ \t]*(?=(?:{VERBS.replace(' ', '|')})\b(?![ \t]*\|))", re.I | re.M)
TOKEN = re.compile(
    r"""--[^\n]*|/\*.*?\*/|\$([A-Za-z_]\w*|)\$.*?\$\1\$|[eE]'(?:[^'\\]|''|\\.)*'|'[^']*'|"[^"]*"|\w+|.""", re.S
)
# The header of a result table, or another sign that a statement without a semicolon has ended.
OUTPUT = re.compile(r"\n[^\n]*\n *-{3,}[-+]* *(?=\n)|\n(?:Result|ERROR|NOTICE):|\n\n(?=SELECT )")
PROMPT = re.compile(r"^\w*[=\-(][>#] ?", re.M)
PLPGSQL = re.compile(r"\s*(<<|(declare|if|case|loop|while|for|foreach|raise|perform|assert|get|open|return)\b)", re.I)


@dataclass
class Page:
    """A page of the manual. `chapter` is a number as text, or `sql` for the page of a command."""

    name: str
    chapter: str
    statements: list


def pages(folder):
    """The pages that have examples, in the order of the manual."""
    name = "sql-syntax.html"
    while name != "reference-client.html":
        with open(os.path.join(folder, name), encoding="utf-8") as file:
            text = file.read()
        number = re.search(r"<title>(?:Chapter.)?(\d+)\.", text)
        chapter = number[1] if number else "sql"
        if int(chapter) in CHAPTERS if number else name.startswith("sql-"):
            blocks = re.findall(r'<pre class="(?:programlisting|screen)">(.*?)</pre>', text, re.S)
            statements = [statement for block in blocks for statement in cut(plain(block), chapter)]
            # These examples wait for minutes or hours.
            statements = [statement for statement in statements if not re.search(r"pg_sleep_(for|until)", statement)]
            if statements:
                yield Page(name.removesuffix(".html"), chapter, statements)
        name = re.search(r'<link rel="next" href="(.*?)"', text)[1]


def plain(block):
    block = re.sub(r'<code class="computeroutput">.*?</code>', "\n", block, flags=re.S)
    block = re.sub(r'<em class="lineannotation">(?!<span class="lineannotation">Result).*?</em>', "", block, flags=re.S)
    # A million rows show nothing more than a thousand.
    block = block.replace("generate_series(1,1000000)", "generate_series(1,1000)")
    return PROMPT.sub("", html.unescape(re.sub(r"<[^>]*>", "", block))).replace("\xa0", " ")


def cut(block, chapter):
    """The statements of one example. A fragment is completed to a statement."""
    if chapter == "43" and PLPGSQL.match(block):
        body = block if re.match(r"(?i)\s*(<<\w+>>\s*)?declare\b", block) else f"BEGIN\n{block}\nEND"
        return [f"CREATE OR REPLACE PROCEDURE fragment() LANGUAGE plpgsql AS $fragment${body}$fragment$"]
    if not START.search(block):
        return fragments(block)
    statements, at = [], 0
    while start := START.search(block, at):
        end = statement_end(block, start.end())
        statements.append(block[start.end() : end].strip())
        # The next statement may follow on the same line.
        block, at = block[end + 1 :], 0
    # Command tags in the output look like statements.
    return [text for text in statements if not re.match(r"(INSERT|UPDATE|DELETE|SELECT) [\d ]+(\n|$)", text)]


def statement_end(block, at):
    depth, is_atomic = 0, False
    while at < len(block):
        token = TOKEN.match(block, at)[0]
        is_atomic = token.lower() == "atomic" or (is_atomic and token.lower() != "end")
        depth += (token == "(") - (token == ")")
        if depth <= 0 and not is_atomic and (token == ";" or (token == "\n" and OUTPUT.match(block, at))):
            break
        at += len(token)
    return at


def fragments(block):
    """Queries for an example that shows only expressions or a FROM clause."""
    if re.search(r"[{;]\s*$|^#|^ *-{3,}", block, re.M):
        return []
    if re.match(r"\s*(\.\.\. )?FROM\b", block):
        return ["SELECT * " + block.strip().removeprefix("... ")]
    lines = [re.split(r"→|(?:^|\s)--", line)[0].strip() for line in block.splitlines()]
    return [f"SELECT {line}" for line in lines if line]
