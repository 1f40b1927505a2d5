"""Where the same answers are impossible, an import or an export does not end with status 0."""

import asyncio
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from flightmode.cli.import_report import choose_exit_status
from flightmode.errors import ImportRefused
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.exports.export import export_database
from flightmode.parts.imports.operations.ssh_to_primary import run_on_primary
from flightmode.parts.imports.postgres import locales, source_inspection
from flightmode.parts.imports.postgres.fact_types import ImportRequest, TextSample
from flightmode.parts.imports.postgres.temporary_target_database import ImportTarget
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.provision.commands import locale_generation as of_nodes
from tests.integration.import_bed import Managed, managed
from tests.integration.import_setup import Bed, operate, source  # noqa: F401
from tests.integration.postgres_server import Machine

# ruff: noqa: F811
pytestmark = [pytest.mark.integration, pytest.mark.slow]

WORDS = """
CREATE TABLE words AS SELECT unnest('{a c,ab,_c,A-d,Äb,ae,é,Z,1 0,10}'::text[]) AS word;
CREATE INDEX ON words (word)
"""
OF_WORDS = """
SELECT array_agg(word ORDER BY word), to_tsvector('simple', 'Äb ÉTÉ')::text, upper('äé'),
  to_char(1, 'L9') FROM words
"""


@pytest.fixture
async def bed(machine: Machine, source: Managed) -> Bed:
    node = await machine.primary()
    await node.sql("CREATE DATABASE shop OWNER app")
    return Bed(source, node)


def make_locale_dir(path: Path, name: str = "", *recipe: str) -> Path:
    path.mkdir(mode=0o755)
    if name:
        subprocess.run(["localedef", "-i", recipe[0], "-f", recipe[1], path / name], check=True)
    return path


@pytest.mark.parametrize(
    ("encoding", "name", "recipe"),
    [("UTF8", "en_US.UTF-8", ("en_US", "UTF-8")), ("LATIN1", "de_DE", ("de_DE", "ISO-8859-1"))],
)
async def test_one_command_gives_running_nodes_the_sources_locale(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, encoding: str, name: str, recipe: Any
) -> None:
    theirs = make_locale_dir(machine.base / "theirs", name, *recipe)
    ours, listing = make_locale_dir(machine.base / "ours"), machine.base / "locale.gen"
    monkeypatch.setattr(of_nodes, "DIRECTORY", str(ours))
    monkeypatch.setattr(of_nodes, "LIST", str(listing))
    (machine.base / "secrets" / ENVIRONMENT).write_text(f"LOCPATH = '{ours}'\n")
    node = await machine.primary()
    monkeypatch.setenv("LOCPATH", str(theirs))
    with managed(f"ENCODING {encoding} LOCALE '{name}'") as source:
        monkeypatch.delenv("LOCPATH")
        source.sql(f"{WORDS}; ALTER DATABASE legacy SET lc_monetary = '{name}'")
        bed = Bed(source, node)
        with pytest.raises(ImportRefused, match="was not generated"):
            await bed.ask("import")
        assert not list(ours.iterdir())
        async with operate(bed, machine) as here:
            request = ImportRequest("import", "shop", "app", source.url_with_password)
            assert choose_exit_status(await run_on_primary(here, request, bed.told.append)) == 0
        assert bed.sql(OF_WORDS) == source.sql(OF_WORDS)
    assert f"generating the locale {name} on fra" in bed.told
    assert listing.read_text().split() == [name, recipe[1]]


async def test_a_locale_with_our_name_and_other_rules_must_be_accepted(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Swedish rules stand in for those of an older C library."""
    node = await machine.primary()
    theirs = make_locale_dir(machine.base / "theirs", "en_US.UTF-8", "sv_SE", "UTF-8")
    monkeypatch.setenv("LOCPATH", str(theirs))
    with managed("ENCODING UTF8 LOCALE 'en_US.UTF-8'") as source:
        bed = Bed(source, node)
        (obstacle,) = (await bed.ask("plan"))["obstacles"]
        assert "ORDER BY can differ" in obstacle
        assert "add --accept locale" in obstacle
        assert (await bed.ask("import", accept=["locale"]))["state"] == "imported"


async def test_the_empty_copy_must_treat_letters_as_the_source_does(bed: Bed) -> None:
    async def sample_text(link: Any) -> TextSample:
        return replace(await locales.sample_locale_behavior(link), letters="of another library")

    refusal = pytest.raises(ImportRefused, match=r"text search would give other answers")
    with patch.object(source_inspection, "sample_locale_behavior", sample_text), refusal:
        await bed.ask("import")
    assert await bed.is_clean()


SUPABASE = """
CREATE ROLE supabase_admin; CREATE SCHEMA auth; CREATE SCHEMA extensions;
CREATE EXTENSION "uuid-ossp" SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions;
CREATE TABLE auth.users (id uuid PRIMARY KEY); CREATE TYPE auth.level AS ENUM ('low');
CREATE FUNCTION auth.uid() RETURNS uuid LANGUAGE sql AS 'SELECT NULL::uuid';
GRANT ALL ON SCHEMA auth, extensions TO customer; GRANT ALL ON auth.users TO customer
"""
PROFILES = """
CREATE TABLE profiles (id uuid DEFAULT extensions.uuid_generate_v4(), mails extensions.citext[]);
CREATE FUNCTION greet() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER greet AFTER INSERT ON auth.users FOR EACH ROW EXECUTE FUNCTION greet();
CREATE FUNCTION me() RETURNS uuid LANGUAGE plpgsql AS 'BEGIN RETURN auth.uid(); END';
CREATE SCHEMA bound;
CREATE TABLE bound.t (id uuid REFERENCES auth.users, by uuid DEFAULT auth.uid(), l auth.level[]);
CREATE POLICY mine ON bound.t USING (id = auth.uid()); CREATE VIEW bound.v AS TABLE auth.users;
CREATE DOMAIN bound.d AS uuid CHECK (VALUE = auth.uid());
CREATE TABLE bound.heir () INHERITS (auth.users)
"""


async def test_the_plan_names_what_refers_to_a_schema_that_is_left_out(bed: Bed) -> None:
    bed.source.sql(SUPABASE, superuser=True)
    bed.source.sql("ALTER TABLE auth.users OWNER TO customer", superuser=True)
    bed.source.sql(PROFILES)
    with patch("flightmode.parts.imports.postgres.fact_types._SHOWN", 20):
        needs, names = (await bed.ask("plan"))["obstacles"]
    for each in (
        *("t_id_fkey on table bound.t needs auth.users", "view bound.v needs auth.users"),
        *("column by of table bound.t needs auth.uid", "mine on table bound.t needs auth.uid"),
        *("column l of table bound.t needs auth._level", "d_check needs auth.uid"),
        "table bound.heir needs auth.users",
    ):
        assert each in needs
    assert "profiles" not in needs
    assert "function public.me() needs auth.uid" in names
    assert (await bed.ask("plan", accept=["omissions"]))["obstacles"] == [needs]
    await bed.ask("import", exclude_schemas=["bound"], accept=["omissions"])
    assert bed.sql("INSERT INTO profiles DEFAULT VALUES RETURNING id IS NULL") == [(False,)]


HELPER = """
CREATE SCHEMA vault; CREATE TABLE vault.rates AS SELECT 7 AS n; CREATE TABLE rates AS SELECT 1 AS n;
CREATE FUNCTION helper() RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN (TABLE rates); END';
CREATE FUNCTION pinned(int) RETURNS int IMMUTABLE SECURITY DEFINER SET search_path = vault, pg_temp
  LANGUAGE plpgsql AS 'BEGIN RETURN $1 * public.helper(); END';
CREATE TABLE bills AS SELECT 2 AS n; CREATE INDEX ON bills (pinned(n));
ALTER DATABASE legacy SET enable_seqscan = off
"""


async def test_the_helper_of_a_security_definer_function_keeps_its_callers_path(bed: Bed) -> None:
    bed.source.sql(HELPER + "; CREATE INDEX direct ON bills ((n + helper()))")
    assert "public.helper()" in (await bed.ask("plan"))["obstacles"][0]
    bed.source.sql("DROP INDEX direct")
    await bed.ask("import")
    asked = """SELECT (SELECT count(*) FROM bills WHERE pinned(n) = 14), pinned(1), proconfig
    FROM pg_proc WHERE proname = 'helper'"""
    assert bed.sql(asked) == bed.source.sql(asked) == [(1, 7, None)]


async def test_other_search_words_or_rows_of_an_extension_are_status_3(bed: Bed) -> None:
    bed.source.sql(
        """CREATE TEXT SEARCH CONFIGURATION ours (COPY = english);
        CREATE TABLE docs (id int PRIMARY KEY, body text,
          words tsvector GENERATED ALWAYS AS (to_tsvector('ours', body)) STORED);
        CREATE TABLE notes (LIKE docs INCLUDING ALL); INSERT INTO docs VALUES (1, 'running');
        ALTER TEXT SEARCH CONFIGURATION ours ALTER MAPPING FOR asciiword WITH simple;
        INSERT INTO notes VALUES (1, 'running'); CREATE EXTENSION citext"""
    )
    copy = await bed.follow()
    # No extension that comes with PostgreSQL has such a table.
    marked = """CREATE TABLE public.jobs (n int); GRANT SELECT ON public.jobs TO PUBLIC;
    ALTER EXTENSION citext ADD TABLE public.jobs; UPDATE pg_extension SET extcondition = '{""}',
      extconfig = ARRAY['public.jobs'::regclass::oid] WHERE extname = 'citext'"""
    bed.source.sql(f"{marked}; INSERT INTO jobs VALUES (1)", superuser=True)
    async with ImportTarget(bed.node.config).connect_as_superuser(copy) as link:
        await link.execute(marked.encode())
    done = await bed.ask("finish")
    assert done["differing_others"] == [
        "the extension's table public.jobs",
        "the generated tsvector of public.docs",
    ]
    assert choose_exit_status(done) == choose_exit_status(await bed.ask("status")) == 3


async def load_export(bed: Bed, here: ClusterDir) -> str:
    """Load it into the emptied source, as `customer`.  Return the error."""
    dump = here.path.with_name("shop.sql")
    await export_database(here, "shop", dump, bed.told.append, overwrite=True)
    bed.source.sql("DROP SCHEMA IF EXISTS public, customer CASCADE; CREATE SCHEMA public")
    psql = [bed.node.config.bin_dir / "psql", "-Xq", "-vON_ERROR_STOP=1", "-f", dump]
    argv = [*psql, bed.source.url_with_password]
    done = await asyncio.to_thread(subprocess.run, argv, capture_output=True, check=False)
    return done.stderr.decode() if done.returncode else ""


async def test_an_export_fails_to_load_if_a_view_or_a_path_gives_other_answers(bed: Bed, machine: Machine) -> None:
    bed.sql(
        """CREATE TABLE t AS SELECT now() AS at, 1 / 3.0::float8 AS ratio;
        CREATE MATERIALIZED VIEW "it's" AS TABLE t; CREATE MATERIALIZED VIEW one AS SELECT 1;
        CREATE FUNCTION f() RETURNS bigint SET search_path FROM CURRENT LANGUAGE sql
          AS 'SELECT count(*) FROM t'; ALTER DATABASE shop SET timezone = 'Asia/Tokyo'"""
    )
    async with operate(bed, machine) as here:
        assert await load_export(bed, here) == ""
        bed.sql("UPDATE t SET ratio = 2")
        assert """out of date: public."it's"\n""" in await load_export(bed, here)
        bed.sql("""REFRESH MATERIALIZED VIEW "it's"; CREATE SCHEMA customer""")
        assert "schema customer in these objects: function public.f" in await load_export(bed, here)
        bed.sql("DROP SCHEMA customer")
        await bed.node.sql("ALTER ROLE app NOLOGIN")
        assert "public.one" in await load_export(bed, here)
        assert "could not log in" in str(bed.told)


async def test_a_stored_client_encoding_changes_no_dump(bed: Bed, machine: Machine) -> None:
    bed.source.sql(
        """CREATE TABLE t AS SELECT 'ä→' AS s; COMMENT ON TABLE t IS '→';
        ALTER DATABASE legacy SET shop.town = 'Köln';
        ALTER DATABASE legacy SET client_encoding = 'LATIN1'""",
        superuser=True,
    )
    bed.source.sql("ALTER TABLE t OWNER TO customer", superuser=True)
    await bed.ask("import")
    async with operate(bed, machine) as here:
        assert await load_export(bed, here) == ""
    asked = "SELECT s, current_setting('shop.town') FROM t"
    assert bed.sql(asked) == bed.source.sql(asked) == [("ä→", "Köln")]
