"""Uses the generated code. A line that ends with "misuse" must not pass mypy."""

import datetime
import decimal
import sys
from typing import Any

from schema import Database, NotesInsert

import nodedb
from nodedb.typed import JSON_NULL, ge, lt


def misuse(db: Database) -> None:
    db.notes.insert({"stars": 1})  # misuse
    db.notes.insert({"title": 1})  # misuse
    db.notes.insert({"title": "a", "id": 1})  # misuse
    db.notes.update({"id": 1}, {"title": None})  # misuse
    db.notes.get({"id": "1"})  # misuse
    db.notes.find({"titel": "a"})  # misuse
    db.notes.find({"stars": lt("1")})  # misuse
    db.notes.find(order_by=["titel"])  # misuse
    len(db.notes.find()[0]["body"])  # misuse
    db.titles.insert({"title": "a"})  # misuse
    db.class_.get({})  # misuse


db = Database(nodedb.connect(sys.argv[1], autocommit=True))
given: NotesInsert = {
    "title": "a", "meaning": [1, 0.5], "tags": ["x,y", None], "extra": "text", "picture": b"\0", "weight": 0.1,
    "price": decimal.Decimal("1.50"), "due": datetime.date(2024, 2, 29), "mood": "calm",
    "size": {"width": 1, "height": 2}, "refs": [2**60 + 1],
}  # fmt: skip
note = db.notes.insert(given)
assert dict(note) == {**given, "id": note["id"], "stars": 0, "body": None}, note
changed = db.notes.update({"id": note["id"]}, {"stars": 3})
found = db.notes.find({"stars": ge(1) & lt(5), "body": None, "weight": 0.1}, order_by=[("id", "desc")], limit=1)
assert found == [changed] == [db.notes.get({"id": note["id"]})]
assert db.titles.count({"title": "a"}) == 1
updates = db.notes.live()
assert next(updates) == found
assert db.notes.delete({"id": note["id"]}) and next(updates) == []
db.shop_order_items_100.insert({"order": 1, "type": "t", 'a"b\\ ${c}': True, "größe": 2})
assert db.shop_order_items_100.delete({"order": 1, "type": "t"})

for id, one in enumerate([10, 9, JSON_NULL, None]):
    row = db.exact.insert(
        {"id": id, "one": one, "many": [one, "1"], "entry": {"id": 2**60 + 1, "note": "1", "price": "1.10"}}
    )
    assert (row["one"], row["many"], row["entry"]) == (
        one,
        [one, "1"],
        {"id": 2**60 + 1, "note": "1", "price": "1.10"},
    ), row
order: Any = [("one", "DESC")]
assert [row["one"] for row in db.exact.find(order_by=order)] == [None, 10, 9, JSON_NULL]
assert all(db.exact.delete({"id": id}) for id in range(4))
