#!/bin/bash
# Tendenci, the site of an association: its migrations, content, an event, a membership, their invoices, a forum and the reports.
. "$(dirname "$0")/more.bash"
APPS_INSTALL_ONLY= from_apt gdal-bin libmagic1 libpq-dev
# It needs a newer Python than Debian's, and one of its migrations needs an older nameparser than it asks for.
_install() { _conda "$1" pip && "$HOME_OF_APP/env/bin/pip" install -q "${@:2}"; }
once _install python=3.13 tendenci==16.30 nameparser==1.1.3
port=$(free_port)
export PATH=$HOME_OF_APP/env/bin:$PATH SITE=http://127.0.0.1:$port
export TENDENCI_PROJECT_ROOT=$WORK PYTHONPATH=$WORK DJANGO_SETTINGS_MODULE=conf PYTHONWARNINGS=ignore
# Its project template is not on PyPI, so these are the folders and settings of a project.
mkdir addons media themes whoosh_index
cp -r "$HOME_OF_APP/env/lib/python3.13/site-packages/tendenci/themes/juniper" themes
cat >conf.py <<'PY'
import os
from tendenci.settings import *
SECRET_KEY = SITE_SETTINGS_KEY = "only-for-this-test-only-for-this"
ALLOWED_HOSTS = ["127.0.0.1"]
DATABASES["default"].update({key: os.environ["PG" + key] for key in ["HOST", "PORT", "USER"]}, NAME=os.environ["PGDATABASE"])
CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
LOGGING = {"version": 1, "disable_existing_loggers": False, "handlers": {"log": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["log"], "level": "ERROR"}}
PY
# Its installation guide also creates postgis_topology and postgis_tiger_geocoder. It uses neither, and NodeDB has neither.
for extension in postgis fuzzystrmatch; do admin -c "CREATE EXTENSION $extension"; done
django-admin initial_migrate --skip-checks
has_tables 200
django-admin deploy
django-admin load_tendenci_defaults
django-admin set_setting site global siteurl "$SITE"
DJANGO_SUPERUSER_PASSWORD='secret-word1A!' django-admin createsuperuser --no-input --username ada --email ada@example.com
django-admin runserver --noreload "127.0.0.1:$port" &
await "$SITE/robots.txt"
python - <<'PY'
import os, re, requests
from bs4 import BeautifulSoup

class Browser(requests.Session):
    def page(self, path, data=None):
        answer = self.request("GET" if data is None else "POST", requests.compat.urljoin(os.environ["SITE"], path), data=data)
        assert answer.ok, (path, answer.status_code)
        return answer

    def submit(self, path, **values):
        """Sends the form that has these fields, with its defaults for the others. Returns the page that follows."""
        shown = self.page(path)
        form = BeautifulSoup(shown.text, "html.parser").find(attrs={"name": next(iter(values))}).find_parent("form")
        data = {}
        for field in form.select("input[name], textarea[name], select[name]"):
            if field.name == "select":
                options = field.select("option[selected]") or ([] if field.has_attr("multiple") else field.select("option")[:1])
                data[field["name"]] = [option["value"] for option in options]
            elif field.get("type") in ("checkbox", "radio"):
                data.setdefault(field["name"], []).extend([field.get("value", "on")] * field.has_attr("checked"))
            elif field.get("type") not in ("submit", "file"):
                data[field["name"]] = field.get("value", field.text.strip())
        answer = self.page(requests.compat.urljoin(shown.url, form.get("action", "").strip()), data | values)
        assert answer.history, (path, BeautifulSoup(answer.text, "html.parser").select(".errorlist, .error, .has-error, .alert-danger"))
        return answer

def log_in(name):
    browser = Browser()
    browser.submit("/accounts/login/", username=name, password="secret-word1A!")
    return browser

def shows(browser, text, *paths):
    for path in paths:
        assert text in browser.page(path).text, (path, text)

ada = log_in("ada")
ada.submit("/profiles/add/", first_name="Bob", last_name="Orchard", email_0="bob@example.com", email_1="bob@example.com", username="bob",
           password1="secret-word1A!", password2="secret-word1A!", interactive=1)
ada.submit("/groups/add/", slug="growers", name="Growers", allow_self_add="on")
ada.submit("/pages/add/", title="Our history", slug="history", content="Founded among pears", tags="pears")
article = ada.submit("/articles/add/", headline="Green apples", slug="apples", body="A good harvest", tags="apples, harvest")
ada.submit(re.search(r"/articles/edit/\d+/", article.text)[0], headline="Ripe apples")
event = ada.submit("/events/add/", title="Harvest fair", type=1, groups=1, start_dt_0="2099-09-01", end_dt_0="2099-09-01", **{
    "place-name": "The barn", "regconf-enabled": "on", "regconf-payment_method": 2, "regconfpricing-0-title": "Ticket", "regconfpricing-0-price": 15,
    "regconfpricing-0-start_dt_0": "2020-01-01", "regconfpricing-0-end_dt_0": "2099-09-01", "regconfpricing-0-allow_user": "on"})
event = re.search(r"/events/(\d+)/", event.url)[1]

bob = log_in("bob")
shows(bob, "Founded among pears", "/history/")
shows(bob, "Ripe apples", "/articles/apples/", "/articles/search/", "/articles/feed/")
shows(bob, "Harvest fair", "/events/2099/9/", "/events/search/", "/events/ics/")
bob.page("/groups/growers/selfadd/")
bob.submit(f"/events/register/{event}/", payment_method=2, commit="", confirmed="", **{"registrant-0-email_1": "bob@example.com"})
bob.submit("/memberships/applications/basic-membership-application/?username=bob", membership_type=1, payment_method=1)
topic = bob.submit("/forums/forum/1/topic/add/", body="When do we pick?", name="Picking")
ada.submit(topic.url, body="In September")
shows(bob, "In September", topic.url)
shows(bob, "Picking", "/forums/forum/1/", "/forums/topic/latest/")

invoices = sorted(set(map(int, re.findall(r'href="/invoices/(\d+)/', ada.page("/invoices/search/").text))))[-2:]
for invoice, amount in zip(invoices, [15, 1000], strict=True):
    ada.submit(f"/invoices/mark-as-paid/{invoice}/", amount=amount, payment_method="check")
ada.page("/memberships/2/?approve")
shows(ada, "Orchard", "/invoices/report/top_spenders/")
shows(ada, "Orchard", "/groups/growers/", "/profiles/search/?last_name=orchard", f"/events/{event}/registrants/roster/paid",
      "/memberships/reports/active_members/", "/memberships/reports/member_roster/", "/admin/memberships/membershipdefault/?q=orchard")
for path in ["", "dashboard/", "tags/", "sitemap.xml", "event-logs/search/", "event-logs/reports/summary/", "invoices/report/overview/", "events/reports/financial/",
             "users/reports/users-activity-top10/", "users/reports/active-logins/", "users/reports/users-added/", "profiles/similar/",
             *(f"memberships/reports/{name}/" for name in ["overview", "members_summary", "members_over_time", "members_stats", "active_members_ytd"])]:
    ada.page("/" + path)
ada.page(re.search(r"/articles/delete/\d+/", article.text)[0], {"csrfmiddlewaretoken": ada.cookies["csrftoken"]})
assert "Ripe apples" not in bob.page("/articles/search/").text
PY
django-admin update_dashboard_stats
django-admin rebuild_index --noinput
curl -fsS "$SITE/search/?q=harvest" | grep -c 'Harvest fair'
