"""The setup that `test_import.py` shares with other tests."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import AsyncMock, patch

import psycopg
import pytest

from flightmode.model.monitoring.status import Status
from flightmode.operations import database_url_and_shell
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import News
from flightmode.parts.imports.operations.dispatch_import_request import perform_request
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from tests.integration.import_bed import PASSWORD, Managed, managed, over_ssh
from tests.integration.postgres_server import Machine, Node

SHOP = """
CREATE SCHEMA heroku_ext; CREATE EXTENSION citext SCHEMA heroku_ext;
ALTER DATABASE legacy SET search_path = "$user", public, heroku_ext;
CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE span AS RANGE (subtype = float8);
CREATE FUNCTION harmless(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  IF has_table_privilege('pg_catalog.pg_authid', 'DELETE') OR EXISTS (SELECT FROM pg_roles
    JOIN pg_stat_get_activity(pg_backend_pid()) ON usesysid = oid WHERE rolsuper)
    THEN RAISE 'this ran as a superuser'; END IF; RETURN true; END $$;
CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY CHECK (harmless(id)),
  mail heroku_ext.citext, at timestamptz DEFAULT now(), price float8 DEFAULT random(), how mood,
  twice int GENERATED ALWAYS AS (id * 2) STORED);
CREATE INDEX ON orders (harmless(id));
CREATE TABLE keyless (id int REFERENCES orders, what json);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
  $$ BEGIN INSERT INTO public.keyless VALUES (NEW.id, '{}'); RETURN NEW; END $$;
CREATE TRIGGER note AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION note();
CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE, n int);
CREATE UNLOGGED TABLE cache (id int PRIMARY KEY);
CREATE TABLE parts (id int, n int) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parts (PRIMARY KEY (id)) FOR VALUES FROM (0) TO (10);
CREATE TABLE high PARTITION OF parts DEFAULT;
CREATE SCHEMA "o'dd {}"; CREATE TABLE "o'dd {}"."a.""ä"" %s" ("%s {0}" serial PRIMARY KEY);
CREATE TABLE nothing ();
CREATE DOMAIN cents AS int CHECK (harmless(VALUE)); CREATE AGGREGATE plus(int) (sfunc = int4pl,
  stype = int); CREATE TABLE base (id int PRIMARY KEY); CREATE TABLE heir (n cents) INHERITS (base);
ALTER TABLE base ADD m money, ADD x xml, ADD gone int, ADD i interval; ALTER TABLE base DROP gone;
INSERT INTO heir VALUES (1, 2, 3, 'a<b/>', '-1 day 2 hours'); CREATE VIEW seen AS TABLE base;
COMMENT ON SCHEMA heroku_ext IS 'theirs'; GRANT SELECT ON base TO PUBLIC;
INSERT INTO orders (mail) SELECT 'Ä' || n FROM generate_series(1, 100) AS n;
INSERT INTO deferred VALUES (1, 1); INSERT INTO cache VALUES (1);
INSERT INTO parts VALUES (1, 1), (11, 1); SELECT lo_from_bytea(7001, 'a'), lo_from_bytea(7002, 'b');
CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM orders WHERE harmless(id);
"""
OURS = """
SELECT datname FROM pg_database WHERE datname ~ 'import'
UNION ALL SELECT rolname FROM pg_roles WHERE rolname ~ 'import'
"""
_TOML = """
cluster = {{ name = "test", postgres_major = {node.pg_major} }}
nodes.ams = {{ kind = "database", host = "127.0.0.1", postgres_port = {node.port} }}
nodes.fra = {{ kind = "database", host = "127.0.0.2" }}
nodes.wit = {{ kind = "witness", host = "127.0.0.3" }}
paths.state_dir = "{node.log.parent}"
[postgres]
data_dir = "{node.data_dir}"
socket_dir = "{node.socket_dir}"
bin_dir = "{node.bin_dir}"
tls = {tls}
"""


@dataclass
class Bed:
    source: Managed
    node: Node
    told: list[News] = field(default_factory=list)

    async def ask(self, action: Any, **more: Any) -> dict[str, Any]:
        request = ImportRequest(action, "shop", "app", self.source.url_with_password)
        return await perform_request(self.node.config, replace(request, **more), self.told.append)

    def sql(self, script: str, database: str = "shop") -> list[tuple[Any, ...]]:
        """Run a script as the owner."""
        with psycopg.connect(self.node.client(), dbname=database, autocommit=True, client_encoding="UTF8") as link:
            cursor = link.execute(script.encode())
            return cursor.fetchall() if cursor.description else []

    async def follow(self) -> str:
        """Begin to follow, and return the name of the copy."""
        assert (await self.ask("import", follow=True))["state"] == "following"
        return str((await self.ask("status"))["imports"][0]["copy"])

    async def problems(self) -> str:
        return " ".join((await self.ask("status"))["imports"][0]["problems"])

    async def is_clean(self) -> bool:
        dump = self.node.config.data_dir.with_name("data.import")
        return not (self.source.leftovers() or await self.node.sql(OURS) or dump.exists())


@asynccontextmanager
async def operate(bed: Bed, machine: Machine) -> AsyncIterator[ClusterDir]:
    node, path = bed.node.config, machine.base / "flightmode.toml"
    path.write_text(_TOML.format(node=node, tls=str(node.tls_dir is not None).lower()))
    with patch.object(database_url_and_shell, "fetch_status", AsyncMock(return_value=Status(writes="ams"))):
        async with over_ssh(path):
            yield load_cluster_dir(path)


@pytest.fixture
def source(request: pytest.FixtureRequest) -> Iterator[Managed]:
    with managed(*getattr(request, "param", ())) as made:
        yield made


@pytest.fixture
async def bed(machine: Machine, source: Managed) -> AsyncIterator[Bed]:
    node = await machine.primary()
    await node.sql("CREATE DATABASE shop OWNER app")
    await node.sql("ALTER SYSTEM SET log_statement = 'all'")
    await node.sql("SELECT pg_reload_conf()")
    source.sql(SHOP)
    made = Bed(source, node)
    yield made
    assert PASSWORD[:4] not in f"{node.log.read_text(errors='replace')} {made.told}"
