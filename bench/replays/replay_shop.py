"""Counts the requests of examples/shop that fail in unplanned failovers.

    ./dev bench replay_shop [--failovers 10] [--replay strict] [--postgres 15|18|19] [--seed N]
    ./dev bench replay_shop --extensions [--failovers 10]

It runs the shop's views with and without ATOMIC_REQUESTS, and with and without RetryMiddleware.
The shop's own protection (`retrying` and `last_known`) is off.  Only requests that were under way count.
Each request gets a new connection, as is Django's default.  Half of them are orders.

With `--extensions`, it compares a plain schema with one that has hstore, PostGIS, pgvector and audit triggers,
in switchovers and crashes.  That uses PostgreSQL 18, and no RetryMiddleware.  See shop_comparison.py.

To measure another release, take the servers and the proxy from its checkout OLD:

    PYTHONPATH=client:OLD .venv/bin/python -P bench/replays/replay_shop.py

That builds OLD's proxy, unless FLIGHTMODE_SERVE names it.
"""

import itertools
import logging
import random
import sys
import time
from collections import Counter
from functools import partial
from types import SimpleNamespace
from typing import Annotated
from uuid import uuid4

import django
import typer
from django.conf import settings
from django.core.handlers.base import BaseHandler
from django.core.management import call_command
from django.db import Error, connection, connections
from django.http import HttpRequest
from django.test import RequestFactory

from bench.harness import clean_exit
from bench.harness.postgres_servers import HOST
from bench.pooling.proxy_peers import ROOT
from bench.replays.replay_checker import Fault, Row, Told, View, check
from bench.replays.replay_pair import FAILOVERS, running_pair
from bench.replays.replay_run import Attempt, print_counts, run, share

ROLE = "shop"
WORKERS = 8
RETRY_MIDDLEWARE = "flightmode_client.django.RetryMiddleware"


def main(
    *,
    failovers: Annotated[int, typer.Option(min=1, help="For each case under load.")] = 10,
    replay: Annotated[str, typer.Option(help="The proxy's setting.")] = "strict",
    postgres: Annotated[int, typer.Option(min=15, max=19)] = 15,
    seed: Annotated[int, typer.Option()] = 1,
    extensions: Annotated[bool, typer.Option(help="Compare a plain schema with one that has extensions.")] = False,
) -> None:
    """The shop's failed requests."""
    _load_shop()
    faults = []
    if extensions:
        # The checkout of an older release lacks this module.
        from bench.replays.shop_comparison import compare_schemas

        faults = compare_schemas(partial(_send, _build_site([])), ROLE, replay, failovers, seed)
    else:
        for middleware, is_atomic in itertools.product(([], [RETRY_MIDDLEWARE]), (False, True)):
            connections.settings["default"]["ATOMIC_REQUESTS"] = is_atomic
            faults += _measure(_build_site(middleware), replay, failovers, postgres, seed)
    print(f"faults: {len(faults)}")
    for fault in faults:
        print(f"  {fault.kind}: {fault.detail}")
    if faults:
        raise SystemExit(1)


def _load_shop() -> None:
    """Load the shop's models, views and templates, without its middleware and its cache server."""
    sys.path.insert(0, str(ROOT / "examples/shop"))
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": ROLE}
    settings.configure(
        DATABASES={"default": {**database, "HOST": HOST}},
        INSTALLED_APPS=["catalogue"],
        ROOT_URLCONF="shop.urls",
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        TIME_ZONE="UTC",
        SHOP_NAME="The shop",
        DEBUG_PROPAGATE_EXCEPTIONS=True,
    )
    django.setup()
    logging.disable()
    from catalogue import views  # type: ignore[import-not-found]

    products = views.products.__wrapped__
    views.products = lambda: SimpleNamespace(value=products())
    views.place = views.place.__wrapped__


def _build_site(middleware: list[str]) -> BaseHandler:
    settings.MIDDLEWARE = middleware
    site = BaseHandler()
    site.load_middleware()
    return site


def _measure(site: BaseHandler, replay: str, count: int, pg_major: int, seed: int) -> list[Fault]:
    database = connections.settings["default"]
    with running_pair(pg_major, replay, [ROLE], f"GRANT CREATE ON SCHEMA public TO {ROLE}") as pair:
        database["PORT"] = pair.proxy.port
        call_command("migrate", verbosity=0)
        connection.close()
        dice = random.Random(seed)
        done = run(pair, [lambda: _request(site, dice)] * WORKERS, FAILOVERS, count, seed)
        stored = pair.ask("SELECT key::text FROM catalogue_order")
        reasons = pair.show_replay() if pair.proxy.pids else Counter()
    hit = done.under_way()
    case = "with" if settings.MIDDLEWARE else "without"
    case += f" the middleware, ATOMIC_REQUESTS = {database['ATOMIC_REQUESTS']}"
    print(f"{case}: {sum(bool(each.error) for each in hit)} failed of {share(hit)}")
    keys = {key for (key,) in stored}
    failures = Counter(
        f"{each.what}: {each.error[:5]}{', but stored' * (each.view.tag in keys)}" for each in hit if each.error
    )
    print_counts(failures)
    print_counts({f"SHOW REPLAY: {what}": number for what, number in reasons.items()})
    if not hit or not stored:
        raise SystemExit("no order was stored, or no request was hit")
    rows = [Row("orders", None, key) for (key,) in stored]
    return done.faults + check([each.view for each in done.attempts], rows, {})


def _request(site: BaseHandler, dice: random.Random) -> Attempt:
    view = View(str(uuid4()))
    if dice.random() < 0.5:
        what, request = "catalogue", RequestFactory().get("/")
    else:
        form = {"key": view.tag, "product": dice.randint(1, 3)}
        what, request = "order", RequestFactory().post("/orders", form)
        view.wrote.append(Row("orders", None, view.tag))
    return _send(site, what, request, view)


def _send(site: BaseHandler, what: str, request: HttpRequest, view: View) -> Attempt:
    attempt = Attempt(ROLE, view, time.monotonic(), what)
    try:
        if (status := site.get_response(request).status_code) == 200:
            view.told = Told.COMMITTED
        else:
            attempt.on_error(None, f"HTTP {status}")
    except Error as error:
        attempt.on_error(getattr(error.__cause__, "sqlstate", None), str(error))
    attempt.ended_s = time.monotonic()
    connection.close()
    return attempt


if __name__ == "__main__":
    clean_exit.run(main)
