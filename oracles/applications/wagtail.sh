#!/bin/bash
# Wagtail, a content management system: its migrations, a page with revisions, its text search and its admin pages.
. "$(dirname "$0")/common.bash"
from_pypi wagtail==6.3.1 django==5.1.4 psycopg2-binary==2.9.10
wagtail start site1 . >/dev/null
cat >>site1/settings/dev.py <<PY
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "$PGDATABASE", "USER": "$PGUSER",
                         "HOST": "$PGHOST", "PORT": $PGPORT}}
INSTALLED_APPS += ["django.contrib.postgres"]
PY
python manage.py migrate
has_tables 40
cat >use.py <<'PY'
from django.contrib.auth.models import User
from django.test import Client
from home.models import HomePage
from wagtail.models import Page

root = HomePage.objects.get()
for title in ["Sailing the northern sea", "Baking bread"]:
    root.add_child(instance=HomePage(title=title)).save_revision().publish()
assert [page.title for page in Page.objects.search("sailing")] == ["Sailing the northern sea"]
assert [page.title for page in Page.objects.autocomplete("bak")] == ["Baking bread"]
client = Client()
client.force_login(User.objects.create_superuser("ada"))
for path in ["/", "/baking-bread/", "/search/?query=bread", "/admin/", f"/admin/pages/{root.id}/", "/admin/reports/site-history/"]:
    assert client.get(path).status_code == 200, path
Page.objects.get(slug="baking-bread").delete()
assert root.get_children().count() == 1
PY
python manage.py shell -c "exec(open('use.py').read(), {})"
python manage.py update_index
