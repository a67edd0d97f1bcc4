"""Ten questions in everyday words over twenty tickets. With all defaults, nine must find their ticket first.

The questions of `help_desk.json` were written before their first run. Do not change them to suit a ranking. They are asked
in SQL and through the official MCP client; `console/tests/help_desk.ts` asks them in the console. The server downloads
all-MiniLM-L6-v2.

    python -m search.help_desk --ndb ../target/debug/ndb
"""

import argparse
import asyncio
import json
import pathlib
import sys

import psycopg
from mcp import Client
from mcp.client.stdio import StdioServerParameters, stdio_client

from testbed.server import Server

DESK = json.loads(pathlib.Path(__file__).with_suffix(".json").read_text())
FOUND_MIN = 9
SCHEMA = """
CREATE MODEL mini WITH (provider = 'local', model = 'sentence-transformers/all-MiniLM-L6-v2');
CREATE TABLE tickets (
  id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, title TEXT, body TEXT,
  whole TEXT GENERATED ALWAYS AS (title || ': ' || body) STORED, meaning VECTOR(384) EMBED (whole) USING mini
);
CREATE INDEX ON tickets USING fulltext (title, body)
"""
WORDS, MEANING = "bm25_score(tickets, %(q)s)", "meaning <=> embed('mini', %(q)s)"


def in_sql(db, order):
    sql = f"SELECT title FROM tickets ORDER BY {order} LIMIT 5"
    return [db.execute(sql, {"q": question}).fetchone()[0] for question, _ in DESK["questions"]]


async def through_mcp(ndb, server):
    command = StdioServerParameters(command=ndb, args=["mcp", "--url", f"ndb://{server.native}"])
    async with Client(stdio_client(command)) as client:
        calls = [{"table": "tickets", "text": question, "columns": ["title"]} for question, _ in DESK["questions"]]
        return [(await client.call_tool("search", call)).structured_content["rows"][0][0] for call in calls]


def count_found(way, titles):
    missed = [(question, got) for (question, wanted), got in zip(DESK["questions"], titles) if got != wanted]
    print(f"{way}: {len(titles) - len(missed)} of {len(titles)}", *(f"\n  {q!r} found {got!r}" for q, got in missed))
    return len(titles) - len(missed)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    options = parser.parse_args()
    with Server(options.ndb, cores=2) as server, psycopg.connect(server.url(), autocommit=True) as db:
        db.execute(SCHEMA)
        db.cursor().executemany("INSERT INTO tickets (title, body) VALUES (%s, %s)", DESK["tickets"])
        db.execute("WAIT FOR CONSUMER tickets.meaning")
        count_found("text alone", in_sql(db, f"{WORDS} DESC"))
        count_found("vectors alone", in_sql(db, MEANING))
        count_found("ranks alone", in_sql(db, f"rrf({WORDS}, {MEANING}, strength => false) DESC"))
        found = [
            count_found("SQL", in_sql(db, f"rrf({WORDS}, {MEANING}) DESC")),
            count_found("MCP", asyncio.run(through_mcp(options.ndb, server))),
        ]
    return min(found) < FOUND_MIN


if __name__ == "__main__":
    sys.exit(main())
