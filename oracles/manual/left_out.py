"""What NodeDB leaves out on purpose. A statement that uses one of these features must fail with 0A000."""

import re

OBJECT = r"^(create( or replace| default| trusted| procedural)*|alter|drop|comment on) "
# Sizes are NULL instead, so that tools which ask for them work.
SIZES = "sizes and reloading"
FEATURES = {
    "inheritance": r"\binherits\b|^alter table .*(?<!no) inherit \w|^alter table \w+ no inherit",
    "rules": OBJECT + "rule",
    "foreign data wrappers": OBJECT + "(foreign|server|user mapping)|^import foreign|on foreign |_fdw\\b",
    "large objects": r"\blo_\w+\(|large object",
    "XML": r"\bxml\w*\b(?! *')|\bxml '|\bxpath|_to_xml",
    "C functions": r"language '?(c|internal)\b|^load |stype = internal|"
    + OBJECT
    + "(language|transform|access method|conversion)",
    "operators and their classes": OBJECT + "operator",
    "prepared transactions": r"^(prepare transaction|(commit|rollback) prepared)",
    "event triggers": r"event.trigger",
    "casts": OBJECT + "cast",
    "base and range types": r"^create type \S+( as range| \(|$)|^alter type \S+ set \(",
    "money": r"\bmoney\b",
    "text search parsers, templates and dictionary files": OBJECT + "text search (parser|template|dictionary)",
    "tablespaces": r"\btablespace\b",
    "security labels": r"^security label",
    "server files, WAL, backups and replication": r"\bpg_(ls_|read_|stat_file|\w*wal|\w*backup|\w*replication)"
    r"|^copy .* (from|to) (program )?'",
    SIZES: r"\bpg_\w*_size\b|^alter system",
}


def normal(statement):
    return " ".join(re.sub(r"--[^\n]*", "", statement).lower().split())


def feature(statement):
    """The name of a feature that the statement uses and that is left out, or None."""
    text = normal(statement)
    return next((name for name, pattern in FEATURES.items() if re.search(pattern, text)), None)


def subjects(statement):
    """The names of the objects that a statement creates or alters. A rule changes the tables that it names."""
    text = normal(statement)
    if re.match(r"create (or replace )?rule ", text):
        return set(re.findall(r"\b(?:to|into|instead update|delete from) (\w+)", text))
    kind = r"(?:or replace |temp\w* |unique |foreign |materialized |text search |event )*\w+"
    return set(re.findall(rf"^(?:create|alter) {kind} ([^\s(]+)", text))


def mentions(statement, names):
    """Whether the statement has one of these names."""
    text = normal(statement)
    return any(re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text) for name in names)
