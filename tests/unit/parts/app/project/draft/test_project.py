"""What is guessed from Django, Flask and FastAPI projects."""

import pytest

from flightmode.parts.app.project.draft.describe_project import describe_project
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from tests.unit.parts.app.project.draft.shapes import DJANGO, FASTAPI, FLASK, describe

SETTINGS = "site_/settings.py"


def test_django_gets_postgresql_no_debugging_and_a_new_key() -> None:
    draft = describe(DJANGO)
    assert draft.command.startswith("gunicorn site_.wsgi:application --bind 127.0.0.1:$PORT ")
    assert draft.environment == {
        "DJANGO_SETTINGS_MODULE": "site_.settings",
        "DB": "postgres",
        "WHERE": "{database.host}",
        "PGPORT": "{database.port}",
        "DB_PASS": "{database.password}",
        "DEBUG": "False",
        "HOSTS": "a.test b.test",
        "SITE_ROOT": "https://a.test",
    }
    assert (draft.generated, draft.needed) == (["SIGNING"], ["MAIL_HOST"])
    assert (draft.python_packages, draft.packages) == (["gunicorn"], ["libpq5"])
    assert [command.split()[2] for command in draft.build] == ["collectstatic", "compress"]
    assert draft.migrate == ["python manage.py migrate --noinput"]
    assert (draft.static, draft.gaps) == ({"/static/": "collected"}, [])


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
    draft = describe({**DJANGO, SETTINGS: f"DEBUG = {code}"})
    assert draft.environment == {"DJANGO_SETTINGS_MODULE": "site_.settings", **environment}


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
    draft = describe({**DJANGO, SETTINGS: code})
    assert (draft.environment, draft.generated) == ({"DJANGO_SETTINGS_MODULE": "site_.settings", **environment}, [])


def test_a_second_database_and_the_mode_of_another_service_are_left_to_the_user() -> None:
    code = """
DATABASES = {"default": env.db(), "old": {"HOST": env("DB_HOST")}}
REPORTS = env("REPORTS_DATABASE_URL")
PAYMENTS = env("PAY_ENV", default="development")
"""
    draft = describe({**DJANGO, SETTINGS: code})
    assert list(draft.environment) == ["DJANGO_SETTINGS_MODULE"]
    assert set(draft.needed) == {"DB_HOST", "REPORTS_DATABASE_URL"}


FIXED = """
DEBUG = True
SECRET_KEY = "weak"
ALLOWED_HOSTS = []
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
"""


def test_fixed_settings_are_left_to_the_deploy_whose_remedy_needs_a_driver() -> None:
    draft = describe({**DJANGO, SETTINGS: FIXED, "requirements.txt": "django\ngunicorn"})
    assert (draft.gaps, draft.python_packages) == ([], ["psycopg2-binary"])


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
    draft = describe(files)
    assert draft.environment == {"DJANGO_SETTINGS_MODULE": "conf.prod", "PYTHONPATH": "src"}
    assert (draft.gaps, draft.generated, draft.requires_tls) == ([], ["KEY"], True)
    assert (draft.static, draft.python_packages) == ({"/s/": "src/files"}, ["psycopg2-binary"])


def test_the_key_of_another_service_is_asked_for_and_not_made_up() -> None:
    bucket = 'STORAGES = {"default": {"OPTIONS": {"secret_key": os.environ["BUCKET_KEY"]}}}'
    draft = describe(DJANGO | {SETTINGS: f"{DJANGO[SETTINGS]}\n{bucket}"})
    assert (draft.generated, "BUCKET_KEY" in draft.needed) == (["SIGNING"], True)


def test_flask_with_a_factory_and_celery() -> None:
    draft = describe(FLASK)
    assert draft.command.startswith("gunicorn 'hats:create_app()' ")
    assert draft.environment == {
        "FLASK_APP": "hats:create_app()",
        "FLASK_CONFIG": "production",
        "HATS_DB": "postgresql+psycopg://{database.location}",
        "REDIS_URL": "{queue.url}",
        "CELERY_BROKER_URL": "{queue.url}",
    }
    assert draft.workers["celery"].startswith("celery --app make_celery:celery_app worker")
    assert (draft.run_once, draft.migrate) == (["beat"], ["flask db upgrade"])
    assert (draft.generated, draft.needed, draft.uses_redis) == (["SECRET_KEY"], [], True)
    assert draft.python_packages == ["redis", "packaging", "gunicorn"]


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
    draft = describe(FASTAPI, "api")
    assert draft.command.startswith("uvicorn app.main:api --host 127.0.0.1 ")
    assert draft.environment == {
        "DATABASE_URL": "postgresql+asyncpg://{database.location}",
        "TITLE": "Hats",
    }
    assert (draft.build, draft.migrate) == (["rm -f ../.env"], ["python -m alembic upgrade head"])
    assert (draft.generated, list(draft.needed)) == (["SECRET_KEY"], ["OWNER"])
    assert draft.frontend == {
        "command": "cd ../frontend && bun install --frozen-lockfile && VITE_API=/v1 bun run build",
        "output": "app/web",
    }


def test_a_wildcard_is_an_allowed_host_but_not_the_site_s_address() -> None:
    project = ProjectFiles({path: text.encode() for path, text in DJANGO.items()}, ".")
    draft = describe_project(project, ("*.a.test", "a.test")).environment
    assert (draft["HOSTS"], draft["SITE_ROOT"]) == (".a.test a.test", "https://a.test")


def test_a_declared_queue_without_a_worker_is_named() -> None:
    draft = describe({"Procfile": "web: uvicorn main:app", "requirements.txt": "arq"})
    assert "Add its worker" in draft.lacks_worker


@pytest.mark.parametrize("path", ["deploy/mail.timer", "crontab", "etc/cron.d/mail", "app.json"])
def test_the_schedule_of_another_system_is_named(path: str) -> None:
    draft = describe({**DJANGO, path: '{"cron": []}', "docs/cron.md": ""})
    assert f"The schedules of {path} don't run here." in draft.lacks_jobs
