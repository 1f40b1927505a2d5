"""A small Heroku project, for the stories that type the four commands of docs/how-to/describe.md."""

from pathlib import Path

import tomlkit

from bench.web.web_site import DOMAIN
from flightmode.pki.private_files import write_private
from hosts.installation import CHECKOUT
from tests.hosts.web_lab import ENTRIES, TTL_S, Shop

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


def describe_project(site: Shop, project: Path, *machines: str, domain: str = f"https://{DOMAIN}/") -> None:
    """Type `init` with these options for the machines.  Then replace the public servers by the lab's."""
    me = site.me
    words = [*machines, f"--app={project}", f"--domain={domain}", "--dns=cloudflare"]
    assert me.types("init", str(me.home), *words, f"--dns-zone={site.knot.zone}").status == 0
    settings = tomlkit.parse(me.toml.read_text())
    settings["entry"]["acme_directory"] = site.pebble.directory
    settings["entry"]["dns"].update({**site.knot.settings, "ttl_s": TTL_S})
    # The lab has no registry of domains, and the hosts must not ask the real one.
    settings.setdefault("alerts", {})["domain_registries"] = site.pebble.directory
    me.toml.write_text(tomlkit.dumps(settings))
    write_private(me.home / "secrets/dns", site.knot.secret)
    write_private(me.home / "secrets/entry-ca", site.pebble.roots)


def read_style_path(site: Shop, machines: tuple[str, ...] = ENTRIES) -> str:
    """Return the path that each machine's page names.  The page logs in to the database."""
    answers = {site.get(name, "/")[::2] for name in machines}
    ((status, path),) = answers
    assert status == 200, path
    return path
