#!/bin/bash
# Piccolo on asyncpg: automatic migrations forwards and backwards, joins, arrays, JSON, upserts, and tables from the schema.
. "$(dirname "$0")/common.bash"
from_pypi 'piccolo[postgres]==1.40.0' asyncpg==0.32.0
cat >piccolo_conf.py <<'PY'
import os
from piccolo.conf.apps import AppRegistry
from piccolo.engine.postgres import PostgresEngine
DB = PostgresEngine(config={"dsn": os.environ["URL"]})
APP_REGISTRY = AppRegistry(apps=["shop.piccolo_app", "piccolo.apps.user.piccolo_app"])
PY
mkdir -p shop/piccolo_migrations && touch shop/__init__.py shop/piccolo_migrations/__init__.py
cat >shop/piccolo_app.py <<'PY'
import os
from piccolo.conf.apps import AppConfig, table_finder
APP_CONFIG = AppConfig(app_name="shop", migrations_folder_path=os.path.join(os.path.dirname(__file__), "piccolo_migrations"), table_classes=table_finder(["shop.tables"], exclude_imported=True))
PY
cat >shop/tables.py <<'PY'
from piccolo.columns import *
from piccolo.table import Table
class Band(Table):
    id = UUID(primary_key=True)
    name = Varchar(length=40, unique=True)
    popularity = Integer()
    founded = Date()
    created = Timestamptz()
class Album(Table):
    band = ForeignKey(Band, index=True)
    title = Text()
    price = Numeric(digits=(8, 2))
    genres = Array(Varchar())
    more = JSONB()
    length = Interval()
    cover = Bytea()
    live = Boolean()
    released = Timestamp()
    starts = Time()
PY
piccolo migrations new shop --auto
piccolo migrations forwards all
python - <<'PY'
import asyncio, datetime, decimal
from piccolo.apps.user.tables import BaseUser
from piccolo.query.functions import Count, Sum
from shop.tables import *
async def main():
    ada = await Band.objects().get_or_create(Band.name == "Ada")
    await Album.insert(Album(band=ada, title="One", price=decimal.Decimal("1.5"), genres=["jazz"], more={"k": {"n": 1}}, length=datetime.timedelta(minutes=3), cover=b"\0\xff"), Album(band=ada, title="Two"))
    await Band.insert(Band(name="Ada", popularity=5), Band(name="Bob")).on_conflict(target=Band.name, action="DO UPDATE", values=[Band.popularity])
    async with Band._meta.db.transaction() as transaction:
        await Album.select().lock_rows(skip_locked=True)
        await Album.update({Album.genres: Album.genres + ["pop"], Album.released: Album.released + datetime.timedelta(days=1)}).where(Album.band.name == "Ada")
        savepoint = await transaction.savepoint()
        await Album.delete(force=True)
        await savepoint.rollback_to()
    one = await Album.objects(Album.band).where(Album.genres.any("jazz"), Album.title.ilike("o%"), Album.more["k"]["n"] == 1).first()
    assert (one.band.popularity, one.genres, one.cover, one.length.seconds) == (5, ["jazz", "pop"], b"\0\xff", 180)
    assert await Album.select(Album.band.name, Count(), Sum(Album.price)).group_by(Album.band.name) == [{"band.name": "Ada", "count": 2, "sum": decimal.Decimal("1.5")}]
    async with await Album.select().batch(batch_size=1) as batches: assert len([rows async for rows in batches]) == 2
    await BaseUser.create_user("ada", "a long password")
    assert await BaseUser.login("ada", "a long password")
asyncio.run(main())
PY
sed -i 's/length=40/length=80/; s/popularity = Integer/popularity = BigInt/; s/^    live = .*/&\n    year = SmallInt(default=2000, index=True)/' shop/tables.py
piccolo migrations new shop --auto --auto_input=n
piccolo migrations forwards shop
piccolo schema generate | grep 'year = SmallInt'
[ -z "${APPS_KEEP:-}" ] || exit 0
piccolo migrations backwards shop --auto_agree
[ "$(sql -c 'SELECT pg_typeof(popularity), sum(popularity) FROM band GROUP BY 1')" = 'integer|5' ]
