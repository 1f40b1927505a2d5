"""Tests that the variables which mean the proxy lead to the guard, and no others."""

import pytest

from flightmode.parts.app.migration.rules.redirection import redirect_variables


@pytest.mark.parametrize(
    "variables",
    [
        {"DATABASE_URL": "postgresql://app:6432@127.0.0.1:PORT/app?sslmode=disable"},
        {"SQLALCHEMY_DATABASE_URI": "postgresql+asyncpg://app:secret@localhost:PORT/app"},
        {"FLYWAY_URL": "jdbc:postgresql://10.88.0.1:PORT/app"},
        {"DSN": "host=127.0.0.1 port=PORT dbname=app"},
        {"DSN": "port=PORT host=localhost"},
        {"DATABASE_URL": "postgresql:///app?host=127.0.0.1&port=PORT"},
        {"DATABASES": '{"default": "postgres://app@localhost:PORT/a", "other": "postgres://app@localhost:PORT/b"}'},
        {"PGHOST": "127.0.0.1", "PGPORT": "PORT"},
        {"POSTGRES_SERVER": "10.88.0.1", "POSTGRES_PORT": "PORT"},
        {"DB_PORT": "PORT"},
        {"WAREHOUSE_HOST": "warehouse.example.org", "WAREHOUSE_PORT": "6432", "DB_PORT": "PORT"},
        {"WAREHOUSE_URL": "postgresql://app@warehouse.example.org:6432/app"},
        {"WAREHOUSE_URL": "postgresql://app@110.88.0.1:6432/app"},
        {"DSN": "host=10.88.0.12 port=6432"},
        {"REDIS_URL": "redis://127.0.0.1:64320/0", "BATCH_SIZE": "6432"},
    ],
    ids=lambda variables: " ".join(variables.values()),
)
def test_only_the_port_of_the_proxy_changes(variables: dict[str, str]) -> None:
    before, after = ({name: text.replace("PORT", port) for name, text in variables.items()} for port in ("6432", "41"))
    assert redirect_variables(before, "10.88.0.1", 6432, 41) == after


def test_the_proxy_may_have_an_ipv6_address() -> None:
    redirected = redirect_variables({"DATABASE_URL": "postgresql://app@[fd00::1]:6432/app"}, "fd00::1", 6432, 41)
    assert redirected == {"DATABASE_URL": "postgresql://app@[fd00::1]:41/app"}
