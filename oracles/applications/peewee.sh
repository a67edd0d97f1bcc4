#!/bin/bash
# peewee: models with PostgreSQL's types, upserts, window functions, its schema migrator, and models from pwiz.
. "$(dirname "$0")/common.bash"
from_pypi peewee==4.5.5 psycopg2-binary==2.9.13
python - <<'PY'
import datetime, decimal, os, uuid
from peewee import *
from playhouse.migrate import PostgresqlMigrator, migrate
from playhouse.postgres_ext import ArrayField, BinaryJSONField, DateTimeTZField, IntervalField, PostgresqlExtDatabase, ServerSide, TSVectorField
db = PostgresqlExtDatabase(os.environ["PGDATABASE"])
class Base(Model):
    class Meta: database = db
class User(Base):
    name = CharField(max_length=40, unique=True)
    token = UUIDField(default=uuid.uuid4)
    logins = IntegerField(default=0, constraints=[Check("logins >= 0")])
    joined = DateTimeTZField(null=True, constraints=[SQL("DEFAULT now()")])
class Post(Base):
    id = BigAutoField()
    user = ForeignKeyField(User, backref="posts", on_delete="CASCADE")
    title = TextField()
    price = DecimalField(8, 2, default=0)
    words = ArrayField(TextField, default=list)
    more = BinaryJSONField(default=dict)
    search = TSVectorField(null=True)
    reading = IntervalField(null=True)
    cover = BlobField(null=True)
    day = DateField(default=datetime.date(2024, 3, 4))
    class Meta: indexes = ((("user", "title"), True),)
class Tag(Base):
    name = CharField()
    parent = ForeignKeyField("self", null=True)
    posts = ManyToManyField(Post, backref="tags")
Post.add_index(Post.index(Post.day.desc(), where=Post.price > 0))
models = [User, Post, Tag, Tag.posts.get_through_model()]
db.create_tables(models)
db.create_tables(models)
ada, _ = User.get_or_create(name="ada")
one = Post.create(user=ada, title="One", price=1.5, words=["a", "b"], more={"k": {"n": 1}}, search=fn.to_tsvector("running engines"), reading=datetime.timedelta(minutes=3), cover=b"\0\xff")
Post.insert_many([{"user": ada, "title": f"More {n}", "price": n} for n in range(3)]).execute()
Tag.create(name="orm", parent=Tag.create(name="python")).posts.add(one)
User.insert(name="ada").on_conflict(conflict_target=[User.name], update={User.logins: User.logins + 1}).execute()
with db.atomic():
    assert User.select().for_update().get().logins == 1
    try:
        with db.atomic(): User.create(name="ada")
        assert False
    except IntegrityError: pass
found = Post.get(Post.words.contains("a"), Post.more.contains({"k": {"n": 1}}), Post.more["k"]["n"] == "1", Post.search.match("engine"), Post.day.year == 2024, Post.title.contains("ON"))
assert (bytes(found.cover), found.reading.seconds, [tag.name for tag in found.tags]) == (b"\0\xff", 180, ["orm"])
assert [float(n) for n, in Post.select(fn.SUM(Post.price).over(order_by=[Post.id])).order_by(Post.id).tuples()] == [1.5, 1.5, 2.5, 4.5]
assert [len(user.posts) for user in prefetch(User.select(), Post.select())] == [4]
roots = Tag.select(Tag.id, Value(1).alias("depth")).where(Tag.parent.is_null()).cte("tree", recursive=True)
child = Tag.alias()
tree = roots.union_all(child.select(child.id, roots.c.depth + 1).join(roots, on=child.parent == roots.c.id))
assert tree.select_from(fn.MAX(tree.c.depth)).scalar() == 2
posts = list(Post.select().order_by(Post.id))
for post in posts: post.title += "!"
Post.bulk_update(posts, [Post.title])
with db.atomic(): assert [post.title for post in ServerSide(Post.select().order_by(Post.id))][0] == "One!"

m = PostgresqlMigrator(db)
with db.atomic():
    migrate(m.add_column("post", "state", CharField(default="draft")), m.add_column("post", "editor_id", ForeignKeyField(User, field=User.id, null=True)),
            m.rename_column("post", "title", "headline"), m.alter_column_type("user", "logins", BigIntegerField()), m.drop_not_null("user", "token"),
            m.add_index("post", ("state", "day")), m.add_constraint("post", "not_negative", Check("price >= 0")), m.drop_column("post", "cover"), m.rename_table("tag", "label"))
assert db.get_primary_keys("label") == ["id"]
assert sorted((key.column, key.dest_table) for key in db.get_foreign_keys("post")) == [("editor_id", "user"), ("user_id", "user")]
assert ["user_id", "headline"] in [index.columns for index in db.get_indexes("post") if index.unique]
PY
python -m pwiz -e postgresql -H "$PGHOST" -p "$PGPORT" -u "$PGUSER" "$PGDATABASE" >models.py
python - <<'PY'
import os
from models import *
from playhouse.migrate import PostgresqlMigrator, migrate
assert [(post.headline, post.state, post.user.name) for post in Post.select().order_by(Post.id).limit(1)] == [("One!", "draft", "ada")]
assert Label.create(name="new").id == 3
if not os.environ.get("APPS_KEEP"):
    m = PostgresqlMigrator(database)
    migrate(m.rename_table("label", "tag"), m.drop_constraint("post", "not_negative"), m.drop_index("post", "post_state_day"), m.drop_column("post", "editor_id"))
    database.drop_tables([Post, User], cascade=True)
PY
