"""A small Django site for the entry's story and benchmarks.  `web_site.py` installs it.

It runs as `shop/wsgi.py`, beside the `settings.py` and `urls.py` of docs/how-to/web-traffic.md.
Each run of a POST writes a row of its own, so the table shows a POST that ran twice.
"""

import os
import uuid

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import OperationalError, connection, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path
from psycopg.conninfo import conninfo_to_dict
from shop import settings as of_the_page

MACHINE = os.environ["SHOP_MACHINE"]
ROLLED_BACK, OUTCOME_UNKNOWN = "40001", "08007"

_where = conninfo_to_dict(os.environ["SHOP_DATABASE"])
settings.configure(
    **{name: value for name, value in vars(of_the_page).items() if name.isupper()},
    SECRET_KEY=uuid.uuid4().hex,
    ROOT_URLCONF=__name__,
    MIDDLEWARE=[
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
    ],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": _where.pop("dbname"),
            "OPTIONS": _where,
            "CONN_MAX_AGE": None,
            "ATOMIC_REQUESTS": True,
        }
    },
    LOGGING={
        "version": 1,
        "handlers": {"console": {"class": "logging.StreamHandler"}},
        "root": {"handlers": ["console"], "level": "WARNING"},
    },
)
application = get_wsgi_application()


def run(statement: str, *values: object) -> None:
    """Run a statement that is safe to repeat, as docs/how-to/applications.md says."""
    while True:
        try:
            with connection.cursor() as cursor:
                return cursor.execute(statement, values)
        except OperationalError as error:
            if getattr(error.__cause__, "sqlstate", None) not in (ROLLED_BACK, OUTCOME_UNKNOWN):
                raise


@transaction.non_atomic_requests
def about(request: HttpRequest) -> HttpResponse:
    """A page without the database."""
    return HttpResponse(f"{MACHINE} {request.scheme} {request.headers.get('X-Forwarded-For')}")


@transaction.non_atomic_requests
def order(request: HttpRequest, number: int) -> HttpResponse:
    if request.method == "POST":
        run("INSERT INTO orders VALUES (%s, %s) ON CONFLICT DO NOTHING", uuid.uuid4(), number)
    else:
        run("SELECT count(*) FROM orders WHERE number = %s", number)
    return HttpResponse(MACHINE)


from shop.urls import urlpatterns as health  # noqa: E402 (Django must be configured first)

urlpatterns = [*health, path("about", about), path("orders/<int:number>", order)]
