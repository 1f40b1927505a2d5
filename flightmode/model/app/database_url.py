"""Builds the URL with which an application connects to a database."""

import re
from urllib.parse import quote


def database_url(*, host: str, port: int, user: str, password: str, database: str) -> str:
    """Return the URL, with every part escaped.  `host` may be the directory of a Unix socket.

    The directory goes into the query, because SQLAlchemy does not decode a URL's host.
    """
    who, path = f"{quote(user, safe='')}:{quote(password, safe='')}", quote(database, safe="")
    if host.startswith("/"):
        return f"postgresql://{who}@/{path}?host={quote(host)}&port={port}"
    where = f"[{quote(host, safe=':')}]" if ":" in host else host
    return f"postgresql://{who}@{where}:{port}/{path}"


def strip_sqlalchemy_driver(url: str) -> str:
    """Return a URL of SQLAlchemy, such as postgresql+asyncpg://…, as libpq reads it."""
    return re.sub(r"^(\w+)\+\w+://", r"\1://", url)
