"""Makes the errors that psycopg raises behind the proxy, and sets Django up."""

import django
import psycopg
from django.conf import settings


def told(sqlstate: str, text: str = "words") -> Exception:
    return psycopg.errors.lookup(sqlstate)(text)


def away() -> Exception:
    return told("57P03", "no primary has accepted writes for 30 s")


def failover() -> Exception:
    return told("40001", "rolled back by a failover")


def unknown() -> Exception:
    return told("08007")


def lost() -> Exception:
    return psycopg.OperationalError("consuming input failed: server closed the connection unexpectedly")


def set_django_up() -> None:
    """Configure Django, which is possible only once in a process."""
    if not settings.configured:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(
            DATABASES={"default": database},
            ALLOWED_HOSTS=["*"],
            LOGGING_CONFIG=None,
            TIME_ZONE=None,
        )
        django.setup()
