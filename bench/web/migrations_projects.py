"""The two projects of `migrations.py`.  Their own tools write each migration, from a changed model.

They take turns in one repository, with one [app], so each has its commands in `serve.sh` and `migrate.sh`.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from bench.harness.postgres_servers import HOST, Server
from hosts.commands import run
from hosts.image import CACHE, made_once
from tests.hosts.hats_project import PROJECT as HATS
from tests.hosts.hats_project import SETTINGS as HATS_SETTINGS
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import OLD_DJANGO

MIGRATION_BEGUN: Final = "migration-begun"
"""`migrate.sh` creates this file in the application's home."""
WORKER_FAILURES: Final = "worker-failures"
"""The worker adds a line to this file for each task that has raised."""
_ALEMBIC: Final = ("alembic==1.21.0", "Mako==1.4.6")
_ASYNC_STACK: Final = ("starlette", "uvicorn", "SQLAlchemy[asyncio]", "asyncpg")

Files = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Model:
    """The table's columns.  Numbers make their names fresh, so that each change can be made again."""

    code_length: int = 20
    is_amount_big: bool = False
    price: str = "price"
    optional: tuple[str, ...] = ("spare_a", "spare_b", "spare_c", "spare_d")
    required: tuple[str, ...] = ()
    indexes: tuple[str, ...] = ()
    shelves: tuple[str, ...] = ()
    """Each is a table, and a foreign key to it."""


Change = Callable[[Model, int], Model]
"""Gets a number that no earlier change has got."""


def remove_column(model: Model, _: int) -> Model:
    if not model.optional:
        raise RuntimeError("no column is left to remove: run this project's add-nullable first")
    return replace(model, optional=model.optional[1:])


CHANGES: Final[Mapping[str, Change]] = {
    "add-default": lambda model, number: replace(model, required=(*model.required, f"stock_{number}")),
    "add-nullable": lambda model, number: replace(model, optional=(*model.optional, f"spare_{number}")),
    "remove": remove_column,
    "rename": lambda model, number: replace(model, price=f"price_{number}"),
    "index": lambda model, number: replace(model, indexes=(*model.indexes, f"item_code_{number}")),
    "retype": lambda model, _: replace(model, is_amount_big=not model.is_amount_big),
    "longer-varchar": lambda model, _: replace(model, code_length=model.code_length + 10),
    "foreign-key": lambda model, number: replace(model, shelves=(*model.shelves, f"shelf{number}")),
}


@dataclass(frozen=True, slots=True)
class Project:
    """One of the two."""

    name: str
    """Each of its pages begins with this."""
    table: str
    version_table: str
    first_files: Files
    render_models: Callable[[Model], Files]
    generate: Sequence[Sequence[str]]
    """The arguments of each Python that runs to write a migration."""


_WORKER_LOOP: Final = f"""

def main():
    while True:
        try:
            count_newest()
        except Exception as error:
            traceback.print_exc()
            with open(os.path.expanduser("~/{WORKER_FAILURES}"), "a") as failures:
                print(type(error).__name__, file=failures)
        time.sleep(0.5)


if __name__ == "__main__":
    main()
"""
_MARK: Final = f'touch "$HOME/{MIGRATION_BEGUN}"\n'

_DJANGO_URLS: Final = """from django.http import HttpResponse
from django.urls import path

from hats.models import Item


def show_item(request, number=1):
    if request.method == "POST":
        item = Item.objects.create(code=f"new {number}", amount=1)
    else:
        item = Item.objects.get(pk=number) if "items" in request.path else Item.objects.first()
    return HttpResponse(f"django {item and item.code}")


urlpatterns = [path("", show_item), path("items/<int:number>", show_item)]
"""
_DJANGO_WORKER: Final = """import os, time, traceback

import django
from django.db import close_old_connections

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "hats.settings")
django.setup()
from hats.models import Item


def count_newest():
    close_old_connections()
    if item := Item.objects.last():
        item.amount += 1
        item.save()
"""
_DJANGO_SETTINGS: Final = f"""{HATS_SETTINGS.partition("STATIC_URL")[0]}INSTALLED_APPS = ["hats"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES["default"]["CONN_MAX_AGE"] = 60
DATABASES["default"]["CONN_HEALTH_CHECKS"] = True
"""


def render_django_models(model: Model) -> Files:
    indexes = ", ".join(f'models.Index(fields=["code"], name="{name}")' for name in model.indexes)
    lines = [
        "from django.db import models",
        *(f"class {name.title()}(models.Model): pass" for name in model.shelves),
        "class Item(models.Model):",
        f"    code = models.CharField(max_length={model.code_length})",
        f"    amount = models.{'Big' * model.is_amount_big}IntegerField()",
        f"    {model.price} = models.IntegerField(default=100)",
        *(f"    {name} = models.IntegerField(null=True)" for name in model.optional),
        *(f"    {name} = models.IntegerField(default=0)" for name in model.required),
        *(f"    {name} = models.ForeignKey({name.title()}, models.PROTECT, null=True)" for name in model.shelves),
        f"    class Meta: indexes = [{indexes}]",
    ]
    return {"hats/models.py": "\n".join(lines) + "\n"}


DJANGO: Final = Project(
    "django",
    "hats_item",
    "django_migrations",
    {
        **{name: HATS[name] for name in ("Procfile", "requirements.txt", "manage.py", "hats/wsgi.py")},
        "hats/__init__.py": "",
        "hats/migrations/__init__.py": "",
        "hats/settings.py": _DJANGO_SETTINGS,
        "hats/urls.py": _DJANGO_URLS,
        "worker.py": _DJANGO_WORKER + _WORKER_LOOP,
        "serve.sh": "exec gunicorn hats.wsgi --bind 127.0.0.1:$PORT --workers 2 --threads 25 --timeout 60\n",
        "migrate.sh": f"{_MARK}exec python manage.py migrate --noinput\n",
    },
    render_django_models,
    [("manage.py", "makemigrations", "hats")],
)

_ENGINE: Final = """import os

from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

engine = create_async_engine(os.environ["DATABASE_URL"].replace("postgresql://", "postgresql+asyncpg://"))
Session = async_sessionmaker(engine, expire_on_commit=False)
"""
_STARLETTE_APP: Final = """from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from caps.database import Session
from caps.models import Item


async def show_item(request):
    number = request.path_params.get("number", 1)
    async with Session.begin() as session:
        if request.method == "POST":
            item = Item(code=f"new {number}", amount=1)
            session.add(item)
        elif request.path_params:
            item = await session.get_one(Item, number)
        else:
            item = await session.get(Item, number)
    return PlainTextResponse(f"alembic {item and item.code}")


app = Starlette(routes=[Route("/", show_item), Route("/items/{number:int}", show_item, methods=["GET", "POST"])])
"""
_ASYNC_WORKER: Final = """import asyncio, os, time, traceback

from sqlalchemy import select

from caps.database import Session
from caps.models import Item

runner = asyncio.Runner()


async def update_newest():
    async with Session.begin() as session:
        if item := await session.scalar(select(Item).order_by(Item.id.desc()).limit(1)):
            item.amount += 1


def count_newest():
    runner.run(update_newest())
"""
_ALEMBIC_ENV: Final = """import asyncio

from alembic import context

from caps.database import engine
from caps.models import Base


def migrate(connection):
    context.configure(connection=connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()


async def main():
    async with engine.connect() as connection:
        await connection.run_sync(migrate)
    await engine.dispose()


asyncio.run(main())
"""
_REVISION_TEMPLATE: Final = """import sqlalchemy as sa
from alembic import op
${imports or ""}
revision = ${repr(up_revision)}
down_revision = ${repr(down_revision)}


def upgrade():
    ${upgrades or "pass"}
"""


def render_sqlalchemy_models(model: Model) -> Files:
    indexes = "".join(f'sa.Index("caps_{name}", "code"), ' for name in model.indexes)
    key = "id = mapped_column(sa.BigInteger, primary_key=True)"
    lines = [
        "import sqlalchemy as sa",
        "from sqlalchemy.orm import DeclarativeBase, mapped_column",
        "class Base(DeclarativeBase): pass",
        *(f'class {name.title()}(Base): __tablename__ = "caps_{name}"; {key}' for name in model.shelves),
        "class Item(Base):",
        '    __tablename__ = "caps_item"',
        f"    __table_args__ = ({indexes})",
        f"    {key}",
        f"    code = mapped_column(sa.String({model.code_length}), nullable=False)",
        f"    amount = mapped_column(sa.{'Big' * model.is_amount_big}Integer, nullable=False)",
        f"    {model.price} = mapped_column(sa.Integer, nullable=False, default=100)",
        *(f"    {name} = mapped_column(sa.Integer)" for name in model.optional),
        *(f'    {name} = mapped_column(sa.Integer, nullable=False, server_default="0")' for name in model.required),
        *(f'    {name}_id = mapped_column(sa.ForeignKey("caps_{name}.id"))' for name in model.shelves),
    ]
    return {"caps/models.py": "\n".join(lines) + "\n"}


ALEMBIC: Final = Project(
    "alembic",
    "caps_item",
    "alembic_version",
    {
        "requirements.txt": "\n".join((*_ASYNC_STACK, "alembic", "")),
        "caps/__init__.py": "",
        "caps/database.py": _ENGINE,
        "caps/main.py": _STARLETTE_APP,
        "alembic.ini": "[alembic]\nscript_location = migrations\n",
        "migrations/env.py": _ALEMBIC_ENV,
        "migrations/script.py.mako": _REVISION_TEMPLATE,
        "migrations/versions/.keep": "",
        "worker.py": _ASYNC_WORKER + _WORKER_LOOP,
        "serve.sh": "exec uvicorn caps.main:app --host 127.0.0.1 --port $PORT --workers 2\n",
        "migrate.sh": f"{_MARK}exec python -m alembic upgrade head\n",
    },
    render_sqlalchemy_models,
    [("-m", "alembic", "upgrade", "head"), ("-m", "alembic", "revision", "--autogenerate", "--message=change")],
)


def make_project_wheels() -> Path:
    """Return the hosts' layer with the packages of both projects."""
    return make_wheels_layer(more=(*_ASYNC_STACK, *_ALEMBIC))


def _install_tools() -> Path:
    """Return a directory with the hosts' Django and Alembic.  Our own Python has what else they need."""
    wanted = (OLD_DJANGO, *_ALEMBIC)

    def make(draft: Path) -> None:
        options = ("-q", "--no-deps", "--no-index", f"--find-links={make_project_wheels()}/opt/wheels")
        run(sys.executable, "-m", "pip", "install", *options, f"--target={draft}", *wanted)

    return made_once(CACHE, "-".join(("migration-tools", *wanted)).replace("==", "-"), make)


def write_migration(project: Project, files: Files, model: Model, scratch: Server) -> Files:
    """Return the files with that model, and with the migration that the project's tool writes for it.

    `scratch` stands for the developer's own database, and is emptied.  Raises RuntimeError.
    """
    scratch.sql("DROP SCHEMA public CASCADE", "CREATE SCHEMA public")
    environment = {
        **os.environ,
        "PYTHONPATH": str(_install_tools()),
        "DATABASE_URL": f"postgresql://postgres@{HOST}:{scratch.port}/postgres",
        "DB_HOST": HOST,
        "DB_PORT": str(scratch.port),
        **dict.fromkeys(("DB_NAME", "DB_USER", "DB_PASSWORD", "SECRET_KEY", "ALLOWED_HOSTS"), "postgres"),
    }
    changed = {**files, **project.render_models(model)}
    with tempfile.TemporaryDirectory() as directory:
        for name, text in changed.items():
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            Path(directory, name).write_text(text)
        for words in project.generate:
            # Django asks whether a field was renamed.
            argv = [sys.executable, *words]
            done = subprocess.run(argv, input="y\n", capture_output=True, text=True, cwd=directory, env=environment)
            if done.returncode:
                raise RuntimeError(f"{' '.join(words)}: {done.stdout}{done.stderr}")
        found = {str(path.relative_to(directory)): path.read_text() for path in Path(directory).rglob("*.py")}
    if len(found.keys() - changed.keys()) != 1:
        raise RuntimeError(f"{project.name} has not written one migration: {done.stdout}{done.stderr}")
    return {**changed, **found}


def make_concurrent(migration: str) -> str:
    """Edit Django's `AddIndex` as its manual says."""
    migration = migration.replace("migrations.AddIndex(", "AddIndexConcurrently(")
    migration = migration.replace("(migrations.Migration):\n", "(migrations.Migration):\n    atomic = False\n")
    return f"from django.contrib.postgres.operations import AddIndexConcurrently\n{migration}"
