"""The check of a built release, with real frameworks, a real PostgreSQL and a read-only release."""

import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from ctypes.util import find_library
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import psycopg
import pytest

from bench.harness.ports import free_port
from flightmode.model.app.uploads import VARIABLES
from flightmode.parts.app.release.archive import IMAGE_FILE
from flightmode.parts.app.release.check.check_release import parse_facts
from flightmode.parts.app.release.check.probe.facts import CLUSTER_URL_VARIABLE, ReleaseFacts, ReleaseProbeRequest
from flightmode.parts.app.release.check.rules.finding import ReleaseSetup
from flightmode.parts.app.release.check.rules.release_findings import judge_release
from flightmode.parts.app.release.check.steps import pack_probe
from tests.integration.adopt_setup import run
from tests.integration.server_dirs import room

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]

KEY = secrets.token_hex(32)
SETTINGS = """import os, secrets, urllib.parse
SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = [".example.test"]
INSTALLED_APPS = ["shop"]
at = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
own = {"ENGINE": "django.db.backends.postgresql", "HOST": at.hostname, "PORT": at.port, "USER": "app"}
DATABASES = {"default": {**own, "NAME": "app"}}
"""
WSGI = "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n"
PHOTO = "from django.db import models\nclass Photo(models.Model):\n    file = models.FileField()\n"
GUNICORN = "false; cd src && gunicorn -e DJANGO_SETTINGS_MODULE=shop.settings shop.wsgi --bind 127.0.0.1:$PORT"
FLASK = """import os, flask, sqlalchemy
def make():
    app = flask.Flask("shop")
    app.config["SECRET_KEY"] = os.environ.get("SIGNER") or "you-will-never-guess"
    app.engine = sqlalchemy.create_engine(os.environ.get("SHOP_DB_URL", "sqlite:///shop.db"))
    %s
    return app
"""
STARLETTE = """from pydantic import BaseModel, SecretStr
from pydantic_settings import BaseSettings
from sqlalchemy.ext.asyncio import create_async_engine
from starlette.applications import Starlette
class Auth(BaseModel):
    jwt_secret_key: SecretStr = SecretStr("change-me")
class Settings(BaseSettings, env_nested_delimiter="__", env_prefix="shop_"):
    auth: Auth = Auth()
    stripe_secret_key: str = "sk_test"
    db_url: str
    seats: int
engine = create_async_engine(Settings().db_url.replace("postgresql", "postgresql+asyncpg"))
app = Starlette()
"""


def start_server() -> Iterator[str]:
    """Yield the URL of an ordinary user."""
    port = free_port()
    with room("fm-probe-") as base:
        run("initdb", "--pgdata", base / "data", "--no-sync", "--auth=trust", "--username=postgres", "-E", "UTF8")
        run("pg_ctl", "start", "-D", base / "data", "-l", base / "log", "-o", f"-p {port} -k {base}")
        try:
            run("psql", f"-h{base}", f"-p{port}", "-Upostgres", "-cCREATE USER app", "-cCREATE DATABASE app OWNER app")
            yield f"postgresql://app:{KEY[::-1]}@127.0.0.1:{port}/app"
        finally:
            run("pg_ctl", "stop", "-D", base / "data", "-m", "immediate")


@pytest.fixture(scope="module")
def cluster_url() -> Iterator[str]:
    yield from start_server()


@pytest.fixture
def other_url() -> Iterator[str]:
    yield from start_server()


@pytest.fixture
def closed_port() -> Iterator[int]:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@dataclass
class Release:
    base: Path
    url: str
    load_s: float = 120
    is_image: bool = False
    python: str = sys.executable
    entrypoint: tuple[str, ...] = ()

    def check(self, command: str, files: dict[str, str], **variables: str) -> tuple[str, str]:
        """Return the sure findings, and the others."""
        home, archive, probe = self.base / "release", self.base / "archive", self.base / "probe.pyz"
        for name, text in files.items():
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            (home / name).write_text(text)
        with tarfile.open(archive, "w:gz") as packed:
            if self.is_image:
                packed.addfile(tarfile.TarInfo(IMAGE_FILE))
            else:
                packed.add(home, ".")
        probe.write_bytes(pack_probe())
        request = ReleaseProbeRequest(command, ["shop.example.test"], str(archive), "5a" * 32, True, self.load_s)
        given = {"PATH": os.defpath, "VIRTUAL_ENV": f"{home}/.venv", "DATABASE_URL": self.url, "PORT": "8000"}
        if self.is_image:
            del given["VIRTUAL_ENV"]
        sandbox = ["unshare", "-rm", "sh", "-ec", 'mount -o bind,ro "$0" "$0"; cd "$0"; exec "$@"', str(home)]
        words = [*sandbox, "setpriv", "--bounding-set=-all", "env", f"PATH={variables.pop('PATH', os.defpath)}"]

        def ask(request: ReleaseProbeRequest) -> ReleaseFacts:
            through = ["env", f"{CLUSTER_URL_VARIABLE}={self.url}", *self.entrypoint] if request.runs_entrypoint else []
            arguments = [*words, *through, self.python, str(probe), json.dumps(asdict(request))]
            ran = subprocess.run(arguments, env=given | {"SECRET_KEY": KEY} | variables, capture_output=True, text=True)
            assert (ran.returncode, ran.stderr) == (0, "")
            assert KEY[:12] not in ran.stdout
            assert KEY[::-1][:12] not in ran.stdout
            return parse_facts("ams", ran.stdout)

        facts = ask(replace(request, entrypoint=list(self.entrypoint), is_image_command=True))
        if facts.needs_entrypoint:
            facts = ask(replace(request, entrypoint=list(self.entrypoint), runs_entrypoint=True))
        found = judge_release([facts], ReleaseSetup(request.domains, "/home", "app.env", environment=variables))
        sure, others = ("\n".join(str(each) for each in found if each.is_sure == kind) for kind in (True, False))
        return sure, others

    def check_django(self, more: str, models: str = "", **variables: str) -> tuple[str, str]:
        files = {"settings": SETTINGS + more, "wsgi": WSGI, "models": models, "__init__": ""}
        return self.check(GUNICORN, {f"src/shop/{name}.py": text for name, text in files.items()}, **variables)


@pytest.fixture
def release(tmp_path: Path, cluster_url: str) -> Release:
    return Release(tmp_path, cluster_url)


def test_a_sound_project_has_no_finding(release: Release) -> None:
    assert release.check_django("print(SECRET_KEY)") == ("", "")


def test_all_faults_come_at_once_even_behind_missing_variables(release: Release, closed_port: int) -> None:
    more = f"""STRIPE, SEATS = os.environ["STRIPE_KEY"], int(os.getenv("SEATS"))
SECRET_KEY = secrets.token_hex()
DEBUG = os.getenv("SHOP_DEBUG", "1") == "1"
ALLOWED_HOSTS = [
    os.getenv("SITE", "localhost"),
]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}}}
MEDIA_ROOT = os.getenv("FILES", "media")
import celery
tasks = celery.Celery("shop", broker=os.getenv("REDIS_URL", "redis://127.0.0.1:{closed_port}"))
tasks.conf.task_routes = {{"shop.send": {{"queue": "mail"}}}}
"""
    sure, others = release.check_django(more, PHOTO)
    assert others == ""
    for text in (
        "does not load without STRIPE_KEY, SEATS.",
        "SECRET_KEY differs",
        'in src/shop/settings.py: import os; SECRET_KEY = os.environ["SECRET_KEY"]',
        'SHOP_DEBUG = "0"',
        'SITE = "shop.example.test"',
        "uses SQLite",
        "S3Storage",
        'REDIS_URL = "{queue.url}"',
        'celery = "cd src && celery --app shop.settings:tasks worker --concurrency 2 --queues celery,mail',
    ):
        assert text in sure


def test_another_postgresql_is_not_this_cluster(release: Release, other_url: str) -> None:
    more = 'DATABASES["default"]["PORT"] = urllib.parse.urlsplit(os.environ["OLD"]).port'
    assert "uses another PostgreSQL" in release.check_django(more, OLD=other_url)[0]


def test_a_failed_connection_is_sure_only_while_the_cluster_answers(release: Release, closed_port: int) -> None:
    assert "can't connect" in release.check_django(f'DATABASES["default"]["PORT"] = {closed_port}')[0]
    sure, others = release.check_django("", DATABASE_URL=f"postgresql://app@127.0.0.1:{closed_port}/app")
    assert sure == ""
    assert "Could not ask about the database" in others


def test_a_folder_on_one_disk_stops_only_a_project_that_stores_files(release: Release) -> None:
    sure, others = release.check_django('MEDIA_ROOT = "media"')
    assert (sure, "read-only folder src/media" in others) == ("", True)
    sure, others = release.check_django(f'MEDIA_ROOT = "{release.base}/media"')
    assert (sure, "own disk" in others) == ("", True)
    sure, others = release.check_django(f'MEDIA_ROOT = "{release.base}/media"', PHOTO)
    assert ("own disk" in sure, "[uploads] bucket = " in sure, others) == (True, True, "")


def test_a_library_s_file_field_stops_no_project_without_a_media_root(release: Release) -> None:
    library = release.base / "site" / "gallery"
    library.mkdir(parents=True)
    (library / "__init__.py").touch()
    (library / "models.py").write_text(PHOTO)
    more = f'import sys; sys.path.append("{library.parent}"); INSTALLED_APPS += ["gallery"]'
    sure, others = release.check_django(more)
    assert (sure, "MEDIA_ROOT" in others) == ("", True)


def test_a_factory_that_fails_is_asked_about_what_it_has_set_up(release: Release) -> None:
    files = {"web.py": FLASK % 'os.getenv("LOG_TO_STDOUT") or os.mkdir("logs")'}
    sure, _ = release.check("gunicorn 'web:make()'", files)
    for text in ('LOG_TO_STDOUT = "1"', "is in git", "app.env: SIGNER=", "SQLite", 'SHOP_DB_URL = "{database.url}"'):
        assert text in sure
    remedies = {"LOG_TO_STDOUT": "1", "SIGNER": KEY, "SHOP_DB_URL": release.url.replace(":", "+psycopg:", 1)}
    assert release.check("gunicorn 'web:make()'", files, **remedies) == ("", "")


@pytest.mark.parametrize(
    ("sql", "said"),
    [("SELECT * FROM hats", "did not load before its migration"), ("CREATE TABLE hats (); COMMIT", "to app.migrate")],
)
def test_a_load_that_needs_tables_neither_stops_nor_makes_them(release: Release, sql: str, said: str) -> None:
    files = {"web.py": FLASK % f"app.engine.connect().exec_driver_sql({sql!r})"}
    url = release.url.replace(":", "+psycopg:", 1)
    sure, others = release.check("flask --app web:make run", files, SIGNER=KEY, SHOP_DB_URL=url)
    assert (sure, said in others) == ("", True)
    assert "is in git" in release.check("flask --app web:make run", files, SHOP_DB_URL=url)[0]
    with psycopg.connect(release.url) as connection:
        assert connection.execute("SELECT to_regclass('hats')").fetchone() == (None,)


def test_pydantic_names_its_variables_and_an_async_engine_connects(release: Release) -> None:
    command, files = "python -m uvicorn --app-dir api web:app", {"api/web.py": STARLETTE}
    sure, others = release.check(command, files)
    assert others == ""
    assert "without SHOP_DB_URL, SHOP_SEATS." in sure
    assert "app.env: SHOP_AUTH__JWT_SECRET_KEY=" in sure
    remedies = {"SHOP_DB_URL": release.url, "SHOP_AUTH__JWT_SECRET_KEY": KEY}
    remedies["DATABASE_URL"] = release.url.replace(":", "+asyncpg:", 1)
    assert release.check(f"SHOP_SEATS=3 {command}", files, **remedies) == ("", "")
    assert "valid integer" in release.check(command, files, SHOP_SEATS=KEY, **remedies)[1]


def test_a_log_file_that_the_build_has_left_is_a_refused_write(release: Release) -> None:
    (release.base / "release").mkdir()
    (release.base / "release/shop.log").touch(0o440)
    assert "ln -sf ~/shop.log shop.log" in release.check_django('open("../shop.log", "a")')[0]


def test_no_remedy_names_a_variable_that_the_code_overrules(release: Release) -> None:
    sure, _ = release.check_django('os.getenv("DJANGO_DEBUG")\nDEBUG = True\nSECRET_KEY = "hats"')
    assert "in src/shop/settings.py: DEBUG = False" in sure
    assert 'in src/shop/settings.py: import os; SECRET_KEY = os.environ["SECRET_KEY"]' in sure


def test_a_missing_module_is_sure_and_a_committed_password_warns(release: Release) -> None:
    sure, others = release.check_django('ADMIN_PASSWORD = "hats"', "import caps")
    assert "imports caps" in sure
    assert "ADMIN_PASSWORD is in git" in others


def test_an_error_shows_no_secret(release: Release) -> None:
    _, others = release.check_django('raise ValueError(SECRET_KEY, at.password, os.environ["DATABASE_URL"])')
    assert "ValueError: ('$SECRET_KEY'" in others


def test_a_load_that_hangs_is_ended(release: Release) -> None:
    release.load_s = 1
    sure, others = release.check("python web.py", {"web.py": "import signal\nsignal.pause()"})
    assert (sure, "took more than 1 s" in others) == ("", True)


def test_a_folder_that_the_application_cannot_make_is_a_warning(release: Release) -> None:
    sure, others = release.check_django('HERE_DIR = os.getcwd()\nICON_FOLDER = HERE_DIR + "/data/icons"\n')
    assert not sure
    assert "ICON_FOLDER is the read-only folder" in others
    assert "HERE_DIR" not in others


def test_a_view_that_stores_uploads_in_its_own_file_system_storage_is_refused(release: Release) -> None:
    imports = "from django.core.files.storage import FileSystemStorage\n"
    view = "def upload(request):\n    FileSystemStorage().save('a', request.FILES['a'])\n"
    sure, _ = release.check_django('MEDIA_ROOT = "media"\n', imports + view)
    assert "It is used by FileSystemStorage() in" in sure
    assert release.check_django('MEDIA_ROOT = "media"\n', imports)[0] == ""


def test_the_remedy_for_uploads_is_a_bucket_and_can_be_pasted(release: Release) -> None:
    more = 'MEDIA_ROOT = os.getenv("MEDIA_ROOT", "media")\n'
    models = "from django.core.files.storage import default_storage as files"
    sure, _ = release.check_django(more, models)
    assert ("read-only folder src/media" in sure, "/home" in sure) == (True, False)
    code = sure.partition("in src/shop/settings.py: ")[2].splitlines()[0]
    variables = dict.fromkeys(VARIABLES, "path")
    assert release.check_django(more + code, models, **variables) == (
        "",
        "Could not ask about uploads: no file was sent to S3Storage.",
    )


@pytest.mark.skipif(bool(find_library("gdal")), reason="this machine has GDAL")
def test_a_missing_system_library_is_not_blamed_on_the_address(release: Release) -> None:
    more = """DATABASES["default"]["ENGINE"] = "django.contrib.gis.db.backends.postgis"
INSTALLED_APPS += ["django.contrib.gis"]"""
    sure, others = release.check_django(more)
    assert "does not load: ImproperlyConfigured: Could not find the GDAL library" in sure
    assert ("[app.image]" in sure, "dj_database_url" in sure, "migration" in others) == (True, False, False)


@pytest.mark.parametrize(
    ("engine", "guess", "right"),
    [
        ('"django.db.backends." + KIND', "django.db.backends.postgresql", "postgresql"),
        ('"django.db.backends." + KIND', "pg", "postgresql"),
        ("KIND", "postgresql", "django.db.backends.postgresql"),
    ],
)
def test_a_wrong_word_for_the_engine_names_its_variable(release: Release, engine: str, guess: str, right: str) -> None:
    more = f'KIND = os.environ["SHOP_KIND"]\nDATABASES["default"]["ENGINE"] = {engine}'
    sure, others = release.check_django(more, PHOTO.replace("File", "Text"), SHOP_KIND=guess)
    assert f'because of SHOP_KIND = "{guess}" in [app.environment]' in sure
    assert sure.splitlines()[1:] == [f'    [app.environment] SHOP_KIND = "{right}"']
    assert others == "Could not ask everything, because the application did not load without its database's backend."
    assert release.check_django(more, SHOP_KIND=right) == ("", "")


def test_a_setting_may_ask_for_a_writable_session(release: Release) -> None:
    more = 'DATABASES["default"]["OPTIONS"] = {"target_session_attrs": "read-write"}'
    assert release.check_django(more, DATABASE_URL=f"{release.url}?target_session_attrs=read-write") == ("", "")
    sure, others = release.check_django(more, "from django.db import connection\nconnection.cursor()")
    assert (sure, others.endswith("That needs no change.")) == ("", True)


def test_an_encryption_key_from_git_is_sure(release: Release) -> None:
    more = 'FIELD_ENCRYPTION_KEY = os.getenv("FIELD_KEY", "c2VjcmV0LWtleS1pbi1naXQ=")'
    sure, _ = release.check_django(more)
    assert ("FIELD_ENCRYPTION_KEY is in git" in sure, "app.env: FIELD_KEY=" in sure) == (True, True)
    assert release.check_django(more, FIELD_KEY=secrets.token_hex()) == ("", "")


@pytest.mark.parametrize("shell", ["bash", "sh", ""])
def test_an_image_is_asked_with_its_servers_python_and_any_shell(release: Release, shell: str) -> None:
    programs = release.base / "bin"
    programs.mkdir()
    if shell:
        (programs / shell).symlink_to(str(shutil.which(shell)))
    release.is_image = True
    # It has none of the application's packages.
    release.python = "/usr/bin/python3"
    command = f"{Path(sys.executable).with_name('gunicorn')} 'web:make()'"
    files = {"web.py": FLASK % "", "config/keys.env": "SIGNER=q7Rk2mVx9LpZ4tYb8Nw3\n"}
    given = {"PATH": str(programs), "SHOP_DB_URL": release.url.replace(":", "+psycopg:", 1)}
    assert release.check(command, files, SIGNER=KEY, **given) == ("", "")
    sure, _ = release.check(command, files, SIGNER="q7Rk2mVx9LpZ4tYb8Nw3", **given)
    assert ("SECRET_KEY is in the image's files" in sure, "app.env: SIGNER=" in sure) == (True, True)


def test_what_an_image_cannot_be_asked_is_no_finding(release: Release) -> None:
    release.is_image = True
    release.python = "/usr/bin/python3"
    sure, others = release.check("poetry run uvicorn web:app", {"web.py": "import hats"})
    assert (sure, others.startswith("Could not ask everything")) == ("", True)
    sure, others = release.check("node server.js", {})
    assert (sure, others.startswith("Could not ask about anything")) == ("", True)


PROGRAMS = f"{Path(sys.executable).parent}:{os.defpath}"
WITH_S3 = """MEDIA_ROOT = "/srv/media"
DEBUG = os.getenv("DEBUG") == "1"
if os.getenv("USE_S3"):
    STORAGES = {"default": {"BACKEND": "storages.backends.s3.S3Storage"}}
"""


def check_image(release: Release, command: str, more_files: dict[str, str]) -> tuple[str, str]:
    release.is_image = True
    wsgi = f'import os; os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")\n{WSGI}'
    modules = {"settings": SETTINGS + WITH_S3, "wsgi": wsgi, "models": PHOTO, "__init__": ""}
    modules["bucket"] = 'import os; os.environ["USE_S3"] = "1"\nfrom .settings import *'
    files = {f"shop/{name}.py": text for name, text in modules.items()}
    return release.check(command, files | more_files, PATH=PROGRAMS)


def test_the_settings_that_an_entrypoint_prepares_count_in_both_directions(release: Release, other_url: str) -> None:
    release.entrypoint = ("sh", "entry.sh")

    def check(lines: str) -> str:
        return check_image(release, "gunicorn shop.wsgi", {"entry.sh": f'{lines}\nprintf ready\nexec "$@"'})[0]

    assert check("if true; then export USE_S3=1; fi") == ""
    sure = check(f"export DEBUG=1 DATABASE_URL={other_url.replace(KEY[::-1], 'none')}")
    assert all(text in sure for text in ("DEBUG is on", "another PostgreSQL", "It is used by shop.Photo.file."))


def test_a_fault_behind_alembic_is_definite_before_the_migration(release: Release, tmp_path: Path) -> None:
    release.entrypoint = ("sh", "entry.sh")
    script = f'export USE_S3=1 DEBUG=1\ntouch {tmp_path}/ran\nalembic upgrade head\nexec "$@"'
    sure, _ = check_image(release, "gunicorn shop.wsgi", {"entry.sh": script})
    assert ("DEBUG is on" in sure, "MEDIA_ROOT" in sure, (tmp_path / "ran").exists()) == (True, False, False)


@pytest.mark.parametrize(
    ("entrypoint", "command", "text", "is_refused"),
    [
        (("gunicorn",), "shop.wsgi", "", True),
        (("sh", "start.sh"), "", "touch /no/such/file\nexec gunicorn shop.wsgi", True),
        (("sh", "start.sh"), "", "export USE_S3=1\nexec gunicorn shop.wsgi", False),
        (("sh", "start.sh"), "", "cp bucket.txt shop/local.py\nexec gunicorn shop.wsgi", False),
        (("sh", "start.sh"), "web", "case $1 in\nweb)\n  exec gunicorn shop.wsgi ;;\nesac", True),
        (("sh", "start.sh"), "web", "case $1 in\nweb)\n  export USE_S3=1\n  exec gunicorn shop.wsgi ;;\nesac", False),
        ((), "supervisord -c start.conf", "command=gunicorn shop.wsgi", True),
        ((), "supervisord -c start.conf", 'environment=DJANGO_SETTINGS_MODULE="shop.settings"', True),
        ((), "supervisord -c start.conf", 'environment=A="1",DJANGO_SETTINGS_MODULE="shop.bucket"', False),
        ((), "supervisord -c start.conf", 'environment=USE_S3="1"', False),
    ],
)
def test_local_uploads_are_refused_behind_a_start_that_is_not_run(
    release: Release, entrypoint: tuple[str, ...], command: str, text: str, is_refused: bool
) -> None:
    release.entrypoint = entrypoint
    sure, others = check_image(release, command, {"start.sh": text, "start.conf": text})
    assert "did not load" not in others
    assert "It is used by shop.Photo.file." in sure if is_refused else sure == ""


@pytest.mark.parametrize("init_files", [(), ("__init__.py", "shop/__init__.py")])
def test_behind_supervisord_the_project_is_loaded_from_the_directory_of_manage_py(
    release: Release, init_files: tuple[str, ...]
) -> None:
    release.is_image = True
    wsgi = f'import os; os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")\n{WSGI}'
    files = {"shop/settings.py": SETTINGS + WITH_S3, "shop/wsgi.py": wsgi, "shop/models.py": PHOTO, "manage.py": ""}
    files |= dict.fromkeys(("start.conf", *init_files), "")
    sure, _ = release.check("supervisord -c start.conf", files, PATH=PROGRAMS)
    assert "It is used by shop.Photo.file." in sure


def test_a_fields_own_storage_is_found_although_there_is_no_default(release: Release) -> None:
    settings = 'STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}}'
    field = "from django.core.files.storage import FileSystemStorage as S\n"
    field += "    file = models.FileField(storage=S('/srv/a'))"
    sure, _ = release.check_django(settings, PHOTO.replace("file = models.FileField()", field))
    assert "the storage of shop.Photo.file" in sure


def test_only_the_fields_whose_storage_is_the_disk_are_named(release: Release) -> None:
    scan = "    from storages.backends.s3 import S3Storage\n    scan = models.FileField(storage=S3Storage())\n"
    sure, _ = release.check_django('MEDIA_ROOT = "/srv/media"', PHOTO + scan)
    assert ("It is used by shop.Photo.file.\n" in sure, "once with --despite-findings" in sure) == (True, True)
    only_scan = PHOTO.replace("    file = models.FileField()\n", scan)
    assert release.check_django('MEDIA_ROOT = "/srv/media"', only_scan)[0] == ""
