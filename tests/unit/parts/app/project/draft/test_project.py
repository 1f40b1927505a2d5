"""What is guessed from Django, Flask and FastAPI projects."""

import pytest

from flightmode.parts.app.project.draft.describe_project import describe_project
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from tests.unit.parts.app.project.draft.shapes import DJANGO, FASTAPI, FLASK, describe

SETTINGS = "site_/settings.py"


def test_django_gets_postgresql_no_debugging_and_a_new_key() -> None:
    found = describe(DJANGO)
    assert found.command.startswith("gunicorn site_.wsgi:application --bind 127.0.0.1:$PORT ")
    assert found.environment == {
        "DJANGO_SETTINGS_MODULE": "site_.settings",
        "DB": "postgres",
        "WHERE": "{database.host}",
        "PGPORT": "{database.port}",
        "DB_PASS": "{database.password}",
        "DEBUG": "False",
        "HOSTS": "a.test b.test",
        "SITE_ROOT": "https://a.test",
    }
    assert (found.generated, found.needed) == (["SIGNING"], ["MAIL_HOST"])
    assert (found.python_packages, found.packages) == (["gunicorn"], ["libpq5"])
    assert [each.split()[2] for each in found.build] == ["collectstatic", "compress"]
    assert found.migrate == ["python manage.py migrate --noinput"]
    assert (found.static, found.gaps) == ({"/static/": "collected"}, [])


@pytest.mark.parametrize(
    ("code", "environment"),
    [
        ('os.getenv("DEBUG", "True")', {"DEBUG": ""}),
        ('bool(os.environ.get("DEBUG", True))', {"DEBUG": ""}),
        ('os.getenv("DEBUG")', {}),
        ('int(os.getenv("DEBUG", 1))', {"DEBUG": "0"}),
        ('os.getenv("DEBUG", "true") != "false"', {"DEBUG": "false"}),
        ('env.bool("DJANGO_DEBUG", default=True)', {"DJANGO_DEBUG": "False"}),
        ('config("DEBUG", cast=bool)', {"DEBUG": "False"}),
        ('"LIVE" not in os.environ', {}),
        ('os.getenv("APP_ENV", "dev") == "dev"', {"APP_ENV": "production"}),
    ],
)
def test_debugging_is_switched_off_as_the_code_spells_it(code: str, environment: dict[str, str]) -> None:
    found = describe({**DJANGO, SETTINGS: f"DEBUG = {code}"})
    assert found.environment == {"DJANGO_SETTINGS_MODULE": "site_.settings", **environment}


@pytest.mark.parametrize(
    ("code", "environment"),
    [
        (
            'engine = "postgresql" if "DB_HOST" in os.environ else "sqlite3"',
            {"DB_HOST": "{database.host}", "PGPORT": "{database.port}"},
        ),
        ('DATABASES = {"default": {"HOST": "db" if os.getenv("DOCKER") else ""}}', {}),
        ("ALLOWED_HOSTS = [f\"{os.getenv('APP')}.fly.dev\"]", {}),
        ('ALLOWED_HOSTS = env.list("H")\nCSRF_TRUSTED_ORIGINS = ["https://" + env("H")]', {"H": "a.test,b.test"}),
        ('SECRET_KEY = "a" if os.getenv("CI") else read_key()', {}),
        ('A = os.getenv("LOG_TO_STDOUT")', {"LOG_TO_STDOUT": "1"}),
        ('A = os.getenv("LOG_TO_STDOUT", "false") == "true"', {"LOG_TO_STDOUT": "true"}),
        ('A = env("DJANGO_ADMIN_URL")', {"DJANGO_ADMIN_URL": "admin/"}),
    ],
)
def test_only_a_plainly_named_variable_gets_a_value(code: str, environment: dict[str, str]) -> None:
    found = describe({**DJANGO, SETTINGS: code})
    assert (found.environment, found.generated) == ({"DJANGO_SETTINGS_MODULE": "site_.settings", **environment}, [])


def test_a_second_database_and_the_mode_of_another_service_are_left_to_the_user() -> None:
    code = """
DATABASES = {"default": env.db(), "old": {"HOST": env("DB_HOST")}}
REPORTS = env("REPORTS_DATABASE_URL")
PAYMENTS = env("PAY_ENV", default="development")
"""
    found = describe({**DJANGO, SETTINGS: code})
    assert list(found.environment) == ["DJANGO_SETTINGS_MODULE"]
    assert set(found.needed) == {"DB_HOST", "REPORTS_DATABASE_URL"}


FIXED = """
DEBUG = True
SECRET_KEY = "weak"
ALLOWED_HOSTS = []
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
"""


def test_fixed_settings_are_left_to_the_deploy_whose_remedy_needs_a_driver() -> None:
    found = describe({**DJANGO, SETTINGS: FIXED, "requirements.txt": "django\ngunicorn"})
    assert (found.gaps, found.python_packages) == ([], ["psycopg2-binary"])


def test_the_settings_for_production_are_chosen_and_override_their_base() -> None:
    production = """from .base import *
DEBUG = False
SECRET_KEY = os.environ["KEY"]
ALLOWED_HOSTS = [".a.test"]
DATABASES = {"default": dj_database_url.config(ssl_require=True)}
STATIC_ROOT = os.path.join(os.path.dirname(os.path.dirname(__file__)), "files")
"""
    files = {
        "requirements.txt": "django",
        "src/manage.py": DJANGO["manage.py"].replace("site_.settings", "conf.dev"),
        "src/conf/base.py": f'{FIXED}A = ["django.contrib.staticfiles"]\nSTATIC_URL = "/s/"',
        "src/conf/prod.py": production,
    }
    found = describe(files)
    assert found.environment == {"DJANGO_SETTINGS_MODULE": "conf.prod", "PYTHONPATH": "src"}
    assert (found.gaps, found.generated, found.requires_tls) == ([], ["KEY"], True)
    assert (found.static, found.python_packages) == ({"/s/": "src/files"}, ["psycopg2-binary"])


def test_the_key_of_another_service_is_asked_for_and_not_made_up() -> None:
    bucket = 'STORAGES = {"default": {"OPTIONS": {"secret_key": os.environ["BUCKET_KEY"]}}}'
    found = describe(DJANGO | {SETTINGS: f"{DJANGO[SETTINGS]}\n{bucket}"})
    assert (found.generated, "BUCKET_KEY" in found.needed) == (["SIGNING"], True)


def test_flask_with_a_factory_and_celery() -> None:
    found = describe(FLASK)
    assert found.command.startswith("gunicorn 'hats:create_app()' ")
    assert found.environment == {
        "FLASK_APP": "hats:create_app()",
        "FLASK_CONFIG": "production",
        "HATS_DB": "postgresql+psycopg://{database.location}",
        "REDIS_URL": "{queue.url}",
        "CELERY_BROKER_URL": "{queue.url}",
    }
    assert found.workers["celery"].startswith("celery --app make_celery:celery_app worker")
    assert (found.run_once, found.migrate) == (["beat"], ["flask db upgrade"])
    assert (found.generated, found.needed, found.uses_redis) == (["SECRET_KEY"], [], True)
    assert found.python_packages == ["redis", "packaging", "gunicorn"]


@pytest.mark.parametrize("more", ["", 'env("CACHE_URL")'])
def test_a_variable_for_all_purposes_gets_the_address_of_the_queue(more: str) -> None:
    settings = f"""
REDIS_URL = env("REDIS_URL")
CELERY_RESULT_BACKEND = REDIS_URL
BACKEND, LOCATION = "django_redis.cache.RedisCache", {more or "REDIS_URL"}
"""
    files = {"requirements.txt": "django\ncelery\nrq", SETTINGS: DJANGO[SETTINGS] + settings}
    draft = describe(DJANGO | files)
    names = ("REDIS_URL", "RQ_REDIS_URL", "CELERY_BROKER_URL", "CELERY_RESULT_BACKEND")
    assert {draft.environment[name] for name in names} == {"{queue.url}"}
    assert any('"LOCATION": os.environ["CACHE_URL"]' in guess for guess in draft.guesses) == (not more)


def test_the_worker_of_rq_follows_an_application_that_takes_only_a_host() -> None:
    settings = DJANGO[SETTINGS] + '\nREDIS = (env("REDIS_HOST"), env("REDIS_PORT"))'
    draft = describe(DJANGO | {"requirements.txt": "django\nrq", SETTINGS: settings})
    assert (draft.environment["RQ_REDIS_URL"], draft.cache_eviction) == ("{cache.url}", "")


def test_fastapi_in_a_workspace_with_a_front_end_and_a_committed_env_file() -> None:
    found = describe(FASTAPI, "api")
    assert found.command.startswith("uvicorn app.main:api --host 127.0.0.1 ")
    assert found.environment == {
        "DATABASE_URL": "postgresql+asyncpg://{database.location}",
        "TITLE": "Hats",
    }
    assert (found.build, found.migrate) == (["rm -f ../.env"], ["python -m alembic upgrade head"])
    assert (found.generated, list(found.needed)) == (["SECRET_KEY"], ["OWNER"])
    assert found.frontend == {
        "command": "cd ../frontend && bun install --frozen-lockfile && VITE_API=/v1 bun run build",
        "output": "app/web",
    }


def test_a_wildcard_is_an_allowed_host_but_not_the_site_s_address() -> None:
    project = ProjectFiles({path: text.encode() for path, text in DJANGO.items()}, ".")
    found = describe_project(project, ("*.a.test", "a.test")).environment
    assert (found["HOSTS"], found["SITE_ROOT"]) == (".a.test a.test", "https://a.test")


def test_a_declared_queue_without_a_worker_is_named() -> None:
    found = describe({"Procfile": "web: uvicorn main:app", "requirements.txt": "arq"})
    assert "Add its worker" in found.lacks_worker


@pytest.mark.parametrize("path", ["deploy/mail.timer", "crontab", "etc/cron.d/mail", "app.json"])
def test_the_schedule_of_another_system_is_named(path: str) -> None:
    found = describe({**DJANGO, path: '{"cron": []}', "docs/cron.md": ""})
    assert f"The schedules of {path} don't run here." in found.lacks_jobs
