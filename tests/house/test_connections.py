"""One module opens the product's connections to PostgreSQL, so that none lacks its settings."""

import ast
import re
from pathlib import Path

PRODUCT = Path(__file__).parents[2] / "flightmode"
_OPENS = re.compile(r"(psycopg|Connection|PGconn)\.connect(_start)?$|(^|\.)\w*ConnectionPool$")


def list_openings(source: str) -> list[str]:
    """Return each use of one of psycopg's functions that open a connection."""
    if "psycopg" not in source and "Connection" not in source:
        return []
    names = list[str]()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and node.attr.startswith("connect"):
            names.append(ast.unparse(node))
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{each.name}" for each in node.names]
    return [each for each in names if _OPENS.search(each)]


def list_files(having: str) -> set[str]:
    found = (each for each in PRODUCT.rglob("*.py") if re.search(having, each.read_text()))
    return {str(each.relative_to(PRODUCT)) for each in found}


def test_only_the_login_module_opens_connections() -> None:
    opening = {each for each in list_files(r"\bconnect|Pool") if list_openings((PRODUCT / each).read_text())}
    # The probe runs in any release, so it can import nothing of ours.  It logs in as a client of the proxy.
    assert opening == {"postgres/sql/login.py", "provision/service_probes/try_proxy_login.py"}


def test_only_the_users_logins_go_without_pinned_settings() -> None:
    assert list_files(r"\bconnect_as_client\b") == {
        "postgres/sql/login.py",
        "parts/imports/postgres/connections.py",
        "demo/restore_dropped_table.py",
        "demo/load/connection.py",
    }


def test_each_program_of_the_superuser_gets_our_options() -> None:
    assert list_files(r"(?<!def )entering\((?![^\n]*(as_ours=True|user=))") == set()


def test_no_page_opens_the_superusers_psql_with_the_owners_path() -> None:
    pages = [page for folder in ("docs", "contributing") for page in (PRODUCT.parent / folder).rglob("*.md")]
    pages += (PRODUCT / "errors").glob("*.py")
    # The tutorial creates the first database, so no other role owns one yet.
    typed = r"runuser -u postgres -- psql(?![^\n`]*(-csearch_path=|CREATE DATABASE))"
    assert [each.name for each in pages if re.search(typed, each.read_text())] == []


def test_the_check_finds_each_way_to_connect() -> None:
    for source in (
        "psycopg.connect(x)",
        "partial(AsyncConnection.connect, x)",
        "from psycopg import connect",
        "from psycopg import pq\npq.PGconn.connect_start(x)",
        "from psycopg_pool import AsyncConnectionPool",
    ):
        assert list_openings(source), source
