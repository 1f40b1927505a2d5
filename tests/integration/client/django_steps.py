"""A Django project whose view takes the steps that the URL names.  $DATABASE_PORT names its database."""

import hashlib
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib import messages
from django.core.asgi import get_asgi_application
from django.core.signals import got_request_exception
from django.core.wsgi import get_wsgi_application
from django.db import Error, connection, connections, transaction
from django.http import JsonResponse
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin

DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres"}
DATABASE |= {"HOST": "127.0.0.1", "PORT": os.environ["DATABASE_PORT"]}
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="of a test",
    SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    MIDDLEWARE=[
        "flightmode_client.django.DatabaseAwayMiddleware",
        "flightmode_client.django.RetryMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        f"{__name__}.Around",
    ],
    DATABASES={
        "default": {**DATABASE, "ATOMIC_REQUESTS": True},
        "other": dict(DATABASE),
        "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
    },
)
INSERT = "INSERT INTO orders VALUES ('plain')"
counts: Counter[str] = Counter()
got_request_exception.connect(lambda **_: counts.update(["reports"]), weak=False)


def execute(sql, alias="default"):
    with connections[alias].cursor() as cursor:
        cursor.execute(sql)


def copy():
    with connection.cursor() as cursor, cursor.copy("COPY orders FROM STDIN") as rows:
        rows.write_row(["copied"])


def write_in_thread():
    with ThreadPoolExecutor(1) as thread:
        thread.submit(execute, INSERT).result()
        thread.submit(connections.close_all).result()


def driver():
    connection.ensure_connection()
    return connection.connection


def take_steps(steps):
    """A step is a name or SQL.  A wrapper applies to the steps up to `end`."""
    wrappers = {"atomic": transaction.atomic, "catch": lambda: suppress(Error), "own": lambda: driver().transaction()}
    named = {
        "write": lambda: execute(INSERT),
        "fail": lambda: execute("INSERT INTO failures VALUES ('now', '40001')"),
        "other": lambda: execute(INSERT, "other"),
        "sqlite": lambda: execute("CREATE TABLE IF NOT EXISTS notes (line)", "sqlite"),
        "copy": copy,
        "callproc": lambda: connection.cursor().callproc("place"),
        "many": lambda: connection.cursor().executemany("INSERT INTO orders VALUES (%s)", [["many"]]),
        "iterator": lambda: connection.chunked_cursor().execute("SELECT place()").close(),
        "stream": lambda: list(connection.cursor().stream("SELECT place()")),
        "driver": lambda: driver().execute(INSERT),
        "thread": write_in_thread,
        "hook": lambda: transaction.on_commit(lambda: counts.update(["hooks"])),
    }
    steps = iter(steps)
    for step in steps:
        if step in wrappers:
            inner = list(iter(lambda: next(steps, "end"), "end"))
            with wrappers[step]():
                take_steps(inner)
        elif step in named:
            named[step]()
        else:
            execute(step)


class Around(MiddlewareMixin):
    def process_request(self, request):
        counts.update(["runs"] * (request.path != "/counts"))
        take_steps(request.GET.getlist("before"))

    def process_response(self, request, response):
        take_steps(request.GET.getlist("after"))
        return response


def atomic(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    messages.info(request, "placed")
    if request.FILES:
        with request.FILES["file"] as upload:
            body = upload.read()
    else:
        body = request.readline() if "lines" in request.GET else request.body
    take_steps(request.GET.getlist("step"))
    body += request.read() if "lines" in request.GET else b""
    seen = [request.session["visits"], len(messages.get_messages(request)), hashlib.sha256(body).hexdigest()]
    return JsonResponse(seen, safe=False)


@transaction.non_atomic_requests
def plain(request):
    return atomic(request)


@transaction.non_atomic_requests
async def awaited(request):
    return await sync_to_async(atomic)(request)


first_runs = []


@transaction.non_atomic_requests
def outlived(request):
    """A task of the first run writes only during the second."""
    if counts["runs"] == 1:
        first_runs.append(copy_context())
    else:
        with suppress(RuntimeError):
            first_runs.pop().run(execute, INSERT)
    return atomic(request)


def lazy(request):
    take_steps(request.GET.getlist("step"))
    template = engines["django"].from_string("{{ late }}")
    return TemplateResponse(request, template, {"late": lambda: take_steps(["fail"])})


@transaction.non_atomic_requests
def take_counts(_):
    response = JsonResponse(counts)
    counts.clear()
    return response


VIEWS = (atomic, plain, awaited, lazy, outlived)
urlpatterns = [*(path(each.__name__, each) for each in VIEWS), path("counts", take_counts)]
wsgi, asgi = get_wsgi_application(), get_asgi_application()
