#!/bin/bash
# Tortoise ORM on asyncpg, with aerich: generated migrations and their undo, relations, bulk writes, introspection.
. "$(dirname "$0")/common.bash"
from_pypi tortoise-orm==1.1.9 'aerich[toml]==0.10.1' asyncpg==0.32.0
export PYTHONPATH=$PWD
cat >settings.py <<'PY'
import os
ORM = {"connections": {"default": "postgres://" + os.environ["AT"]}, "apps": {"models": {"models": ["models", "aerich.models"]}}, "use_tz": True}
PY
cat >models.py <<'PY'
import enum
from tortoise import fields, models
from tortoise.contrib.postgres.fields import ArrayField
from tortoise.contrib.postgres.indexes import GinIndex
class State(enum.StrEnum): DRAFT = "draft"; LIVE = "live"
class User(models.Model):
    id = fields.UUIDField(primary_key=True)
    name = fields.CharField(40, unique=True, description="shown")
    joined = fields.DatetimeField(auto_now_add=True)
class Tag(models.Model):
    name = fields.CharField(20, db_index=True)
class Post(models.Model):
    id = fields.BigIntField(primary_key=True)
    user = fields.ForeignKeyField("models.User", related_name="posts")
    tags = fields.ManyToManyField("models.Tag", related_name="posts")
    title = fields.CharField(100)
    state = fields.CharEnumField(State, default=State.DRAFT)
    price = fields.DecimalField(8, 2, default=0)
    views = fields.IntField(default=0)
    more = fields.JSONField(default=dict)
    numbers = ArrayField("int", null=True)
    reading = fields.TimeDeltaField(null=True)
    cover = fields.BinaryField(null=True)
    class Meta:
        unique_together = [("user", "title")]
        indexes = [GinIndex(fields=["more"])]
PY
aerich init -t settings.ORM
aerich init-db
python - <<'PY'
import datetime, decimal
from tortoise import Tortoise, run_async
from tortoise.exceptions import IntegrityError
from tortoise.expressions import F, Q, Subquery
from tortoise.functions import Count, Sum
from tortoise.transactions import in_transaction
from models import *
from settings import ORM
async def main():
    await Tortoise.init(ORM)
    ada, _ = await User.get_or_create(name="Ada")
    one = await Post.create(user=ada, title="One", price="1.5", more={"k": {"n": 1}}, numbers=[1, 2], reading=datetime.timedelta(minutes=3), cover=b"\0\xff")
    await one.tags.add(await Tag.create(name="python"))
    await Post.bulk_create([Post(user=ada, title=title, views=5) for title in ("One", "Two")], on_conflict=["user_id", "title"], update_fields=["views"])
    async with in_transaction():
        post = await Post.select_for_update().get(id=one.id)
        await Post.filter(id=post.id).update(views=F("views") + 1, state=State.LIVE)
        try:
            async with in_transaction(): await User.create(name="Ada")
            assert False
        except IntegrityError: pass
    found = await Post.filter(Q(title__icontains="on") | Q(views__gt=99), more__contains={"k": {"n": 1}}, numbers__contains=[1], tags__name="python", user__joined__gte=ada.joined).prefetch_related("tags").select_related("user").get()
    assert (found.views, found.state, found.cover, found.reading.seconds, found.user.name, len(found.tags)) == (6, State.LIVE, b"\0\xff", 180, "Ada", 1)
    assert await Post.filter(more__filter={"k__n__gte": 1}).count() == 1
    assert await User.annotate(n=Count("posts"), total=Sum("posts__price")).filter(n__gt=1).values_list("n", "total") == [(2, decimal.Decimal("1.5"))]
    posts = await Post.filter(user_id__in=Subquery(User.all().values("id"))).order_by("id").limit(5)
    for post in posts: post.title += "!"
    await Post.bulk_update(posts, ["title"])
    assert await Post.all().order_by("-title").values_list("title", flat=True) == ["Two!", "One!"]
run_async(main())
PY
sed -i 's/CharField(40/CharField(80/; s/views = fields.IntField/views = fields.BigIntField/; s/^    joined = .*/&\n    email = fields.CharField(80, null=True, unique=True)/' models.py
aerich migrate --name later
aerich upgrade
aerich migrate | grep 'No changes'
aerich inspectdb -t user | grep 'email = fields.CharField(.*max_length=80'
[ -z "${APPS_KEEP:-}" ] || exit 0
aerich downgrade --yes
[ "$(sql -c 'SELECT pg_typeof(views), sum(views) FROM post GROUP BY 1')" = 'integer|11' ]
