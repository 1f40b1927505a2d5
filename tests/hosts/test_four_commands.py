"""A Heroku project gets to HTTPS by the four commands of docs/how-to/describe.md, unchanged.

It has no /health, and it reads DB_HOST and DB_PASSWORD.  Then its password changes, and it moves.
"""

from pathlib import Path

import pytest
import tomlkit
from web_site import DOMAIN

from flightmode.config.edit import replace_node
from flightmode.config.schema import NodeSettings
from flightmode.pki.private_files import write_private
from hosts.installation import CHECKOUT
from tests.hosts.machines import NODES, missing
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, TTL_S, Shop, lab
from tests.unit.operations.app.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PAGE = CHECKOUT / "docs" / "how-to" / "describe.md"
SETTINGS = """import os
from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = os.environ["ALLOWED_HOSTS"].split(",")
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.staticfiles"]
ROOT_URLCONF = "hats.urls"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": os.environ["DB_HOST"],
        "PORT": os.environ["DB_PORT"],
        "NAME": os.environ["DB_NAME"],
        "USER": os.environ["DB_USER"],
        "PASSWORD": os.environ["DB_PASSWORD"],
    }
}
STATIC_URL = "/static/"
STATIC_ROOT = BASE_DIR / "staticfiles"
STATICFILES_DIRS = [BASE_DIR / "assets"]
STORAGES = {
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}
}
"""
URLS = """from django.contrib.contenttypes.models import ContentType
from django.http import HttpResponse
from django.templatetags.static import static
from django.urls import path


def show_style(request):
    ContentType.objects.get()
    return HttpResponse(static("app.css"))


urlpatterns = [path("", show_style)]
"""
CHOOSE_SETTINGS = 'import os\nos.environ.setdefault("DJANGO_SETTINGS_MODULE", "hats.settings")\n'
PROJECT = {
    "Procfile": "web: gunicorn hats.wsgi\nrelease: python manage.py migrate\n",
    "requirements.txt": "Django\ngunicorn\npsycopg[binary]\n",
    "manage.py": f"{CHOOSE_SETTINGS}from django.core.management import execute_from_command_line\n"
    "execute_from_command_line()\n",
    "hats/__init__.py": "",
    "hats/settings.py": SETTINGS,
    "hats/urls.py": URLS,
    "hats/wsgi.py": f"{CHOOSE_SETTINGS}from django.core.wsgi import get_wsgi_application\n"
    "application = get_wsgi_application()\n",
    "assets/app.css": "one",
}


def bring_project(site: Shop, project: Path) -> None:
    """Type the four commands.  The lab's servers replace the public ones in between."""
    me = site.me
    words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={me.hosts.key}"]
    words += [f"--app={project}", f"--domain={DOMAIN}", "--dns=cloudflare"]
    assert me.types("init", str(me.home), *words, f"--dns-zone={site.knot.zone}").status == 0
    settings = tomlkit.parse(me.toml.read_text())
    settings["entry"]["acme_directory"] = site.pebble.directory
    settings["entry"]["dns"].update({**site.knot.settings, "ttl_s": TTL_S})
    me.toml.write_text(tomlkit.dumps(settings))
    write_private(me.home / "secrets/dns", site.knot.secret)
    write_private(me.home / "secrets/entry-ca", site.pebble.roots)
    me.does("provision")
    me.does("deploy")
    me.does("entry", "--wait")


def read_style_path(site: Shop, machines: tuple[str, ...] = ENTRIES) -> str:
    """Return the path that each machine's page names.  The page logs in to the database."""
    answers = {site.get(name, "/")[::2] for name in machines}
    ((status, path),) = answers
    assert status == 200, path
    return path


def move_ams(site: Shop) -> None:
    """A file that the toml names comes along."""
    me = site.me
    users = me.home / "users"
    write_private(users, f'"app" "{me.password()}"\n"newcomer" "word"\n')
    me.edits("\n[proxy]\n", '\n[proxy]\nusers_file = "users"\n')
    me.does("provision")
    to, osl = me.hosts.scratch_dir / "new.toml", NodeSettings(host=site.address("osl"))
    to.write_text(replace_node(me.toml.read_text(), "ams", "osl", osl))
    me.does("move", "--to", str(to), within_s=900.0)
    assert me.hosts.ssh("osl", "cat /etc/flightmode/users") == users.read_text()
    entries = {site.address("osl"), site.address("fra")}
    until_blocking(lambda: site.published() == entries, "DNS follows the move", GENEROUS_S)


def test_a_project_gets_to_https_then_a_new_password_and_a_new_machine() -> None:
    with lab(PAGE, (*NODES, "osl"), make_wheels_layer(), (), 90 * 86400) as site:
        project = site.me.home.parent / "hats"
        commit(project, PROJECT)
        bring_project(site, project)
        styles = {read_style_path(site): "one"}
        commit(project, {"assets/app.css": "two"})
        site.me.does("deploy")
        styles[read_style_path(site)] = "two"
        assert len(styles) == 2

        old = site.me.password()
        site.me.does("passwords", "change")
        site.me.does("passwords", "finish")
        assert site.me.password() != old
        assert styles[read_style_path(site)] == "two"

        move_ams(site)
        assert styles[read_style_path(site, ("osl", "fra"))] == "two"
        assert {path: site.get("osl", path)[2] for path in styles} == styles
