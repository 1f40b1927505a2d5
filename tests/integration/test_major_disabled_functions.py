"""pg_upgrade can run no function of an ordinary role, whatever leads to the call."""

import psycopg
import pytest

from flightmode.errors import UpgradeFailed
from flightmode.postgres.major_upgrade import gather_facts
from flightmode.postgres.major_upgrade.disable_user_functions import disable_functions, enable_functions
from flightmode.postgres.major_upgrade.pg_upgrade import PgUpgrade
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from tests.integration import major_steps
from tests.integration.postgres_server import SMALL, Machine, need

pytestmark = [pytest.mark.integration, pytest.mark.slow]

FUNCTIONS = """
GRANT CREATE ON SCHEMA public TO app; SET ROLE app; SET search_path = public;
CREATE FUNCTION mark(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS $$ BEGIN RAISE 'the marker ran as %', current_user; END $$;
CREATE FUNCTION quoted(int) RETURNS int LANGUAGE sql AS 'SELECT $1 + 1';
CREATE FUNCTION atom(int) RETURNS int STABLE RETURN $1 + 2;
CREATE FUNCTION definer(int) RETURNS int SECURITY DEFINER RETURN $1;
CREATE FUNCTION placed(int) RETURNS int SET work_mem = '5MB' SET default_tablespace = ''
  SET search_path = public, "a, b" RETURN $1;
CREATE PROCEDURE act() LANGUAGE plpgsql AS 'BEGIN COMMIT; END';
CREATE AGGREGATE total(int) (SFUNC = int4pl, STYPE = int);
CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT quoted(1)); CREATE INDEX ON t (quoted(n)) WHERE atom(n) > 0;
CREATE TABLE split (id int REFERENCES t) PARTITION BY RANGE (atom(id));
CREATE TABLE part PARTITION OF split DEFAULT; INSERT INTO t VALUES (1);
CREATE FUNCTION doubled(int) RETURNS int RETURN $1 * 2;
CREATE TABLE made (id int, n int GENERATED ALWAYS AS (doubled(id)) STORED);
CREATE FUNCTION plus(int, int) RETURNS int RETURN $1 + $2;
CREATE OPERATOR ### (LEFTARG = int, RIGHTARG = int, FUNCTION = plus); CREATE INDEX ON t ((id ### n));
CREATE FUNCTION nested(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + public.doubled(1)';
CREATE INDEX ON t (nested((ARRAY[n])[1])); CREATE INDEX ON split (nested(nested(id)));
CREATE DOMAIN shade AS int CHECK (VALUE >= 0); CREATE TABLE painted (shades shade[] DEFAULT '{1}');
CREATE FUNCTION show(shade) RETURNS json IMMUTABLE RETURN to_json(mark($1));
CREATE CAST (shade AS json) WITH FUNCTION show AS IMPLICIT;
CREATE FUNCTION tenant() RETURNS text STABLE RETURN current_setting('app.tenant');
CREATE TABLE shared (id int, who text DEFAULT tenant() CHECK (who = tenant())) PARTITION BY LIST (id);
CREATE TABLE share PARTITION OF shared FOR VALUES IN (1);
"""
"""`quoted`, `atom`, `doubled` and `plus` are immutable only once they are inlined."""
DEFINITIONS = """SELECT proname, provolatile, proconfig, prosecdef, proowner::regrole::text FROM pg_proc
WHERE pronamespace = 'public'::regnamespace ORDER BY 1"""


async def test_a_disabled_function_fails_until_it_is_enabled(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql(FUNCTIONS)
    before = await node.sql(DEFINITIONS)
    for _ in range(2):
        await disable_functions(node.config)
    calls = [f"SELECT public.{name}(1)" for name in ("mark", "quoted", "atom", "definer", "placed")]
    for call in (*calls, "CALL public.act()"):
        with pytest.raises(psycopg.Error, match="may not run your function"):
            await node.sql(call)
    await enable_functions(node.config)
    assert await node.sql(DEFINITIONS) == before
    assert await node.sql("SELECT public.placed(1)") == [(1,)]


async def test_a_template_that_is_read_only_is_disabled_too(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql("CREATE DATABASE model IS_TEMPLATE true OWNER app")
    async with open_short_session(node.config, "model") as link:
        await link.execute("SET ROLE app; CREATE FUNCTION public.one() RETURNS int RETURN 1")
        await link.execute("ALTER DATABASE model SET default_transaction_read_only = on")
    await disable_functions(node.config)
    async with open_short_session(node.config, "model") as link:
        with pytest.raises(psycopg.Error, match="may not run your function"):
            await link.execute("SELECT public.one()")


@pytest.mark.parametrize(
    "unforeseen",
    [
        "ALTER TABLE t ADD made int GENERATED ALWAYS AS (id + mark(1)) STORED",
        "ALTER TABLE t ADD made int GENERATED ALWAYS AS (mark(CASE WHEN true THEN 1 ELSE id END)) STORED",
        "CREATE DOMAIN few AS int CHECK (mark(VALUE) = 1); CREATE TABLE typed (few few[] DEFAULT '{1}')",
    ],
    ids=["constant", "decided", "domain"],
)
async def test_a_call_that_the_plan_misses_fails_before_the_function_begins(
    unforeseen: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def find_nothing(_: object) -> dict[str, tuple[str, ...]]:
        return {}

    need("18")
    monkeypatch.setattr(gather_facts, "find_untrusted_code", find_nothing)
    async with Machine("15") as machine:
        node = await machine.primary()
        harmless = "CREATE OR REPLACE FUNCTION mark(int) RETURNS int IMMUTABLE RETURN 1"
        marker = FUNCTIONS[FUNCTIONS.index("FUNCTION mark") : FUNCTIONS.index("CREATE FUNCTION quoted")]
        await node.sql(f"{FUNCTIONS} {harmless}; {unforeseen}; CREATE OR REPLACE {marker}")
        with pytest.raises(UpgradeFailed, match="may not run your function"):
            await major_steps.rehearse(node, 18, [])


async def test_functions_arrive_unchanged_and_no_archive_gets_them_disabled(monkeypatch: pytest.MonkeyPatch) -> None:
    async def break_off(*_: object, **__: object) -> None:
        raise InterruptedError

    need("18")
    async with Machine("15") as machine:
        archive = machine.base / "archive"
        archive.mkdir()
        archive.chmod(0o777)
        archiving = (("archive_mode", "on"), ("archive_command", f"test -d {archive} && sleep 1 && cp %p {archive}/%f"))
        node = await machine.primary(parameters=(*SMALL, *archiving))
        await node.sql(FUNCTIONS)
        before = await node.sql(DEFINITIONS)
        await major_steps.of(node).prepare(18)
        # The user's command fails while the server stops.
        away = archive.rename(machine.base / "away")
        await node.stop()
        away.rename(archive)
        for step in ("finish_user_archive", "run_with_links"):
            with monkeypatch.context() as patch:
                patch.setattr(PgUpgrade, step, break_off)
                with pytest.raises(InterruptedError):
                    await major_steps.of(node).upgrade()
        await major_steps.of(node).upgrade()
        stored = b"".join(each.read_bytes() for each in archive.iterdir())
        assert (b"the marker ran as" in stored, b"may not run your function" in stored) == (True, False)
        await major_steps.start_closed(node, 18)
        assert await node.sql(DEFINITIONS) == before
        assert await node.sql("SELECT id FROM public.t WHERE public.quoted(n) = 3 AND public.atom(n) > 0") == [(1,)]


NAMESAKES = """
CREATE EXTENSION hstore SCHEMA public; CREATE EXTENSION citext SCHEMA public;
GRANT CREATE ON SCHEMA public TO app; SET ROLE app; SET search_path = public; CREATE TYPE pair AS (n int);
CREATE DOMAIN mail AS citext CHECK (VALUE ~ '@');
CREATE DOMAIN by_default AS int CHECK (hstore(ROW(VALUE)::pair) IS NOT NULL);
CREATE OPERATOR ## (LEFTARG = anynonarray, RIGHTARG = text, FUNCTION = anytextcat);
CREATE DOMAIN by_operator AS text CHECK (('a'::tsquery ## VALUE) IS NOT NULL);
CREATE FUNCTION hstore(pair, xml = query_to_xml('SELECT 1', true, true, '')) RETURNS int RETURN 1;
CREATE OPERATOR ## (LEFTARG = tsquery, RIGHTARG = text, FUNCTION = ts_rewrite);
"""


async def test_a_domain_whose_check_could_be_parsed_into_another_call_is_refused(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql(NAMESAKES)
    found = await gather_facts.find_untrusted_code(node.config)
    assert found["domain_check"] == ("postgres.public.by_default", "postgres.public.by_operator")


STABLE_CALLS = """
GRANT CREATE ON SCHEMA public TO app; SET ROLE app; SET search_path = public; CREATE TYPE mood AS ENUM ('calm');
CREATE DOMAIN past AS date CHECK (VALUE < now() - interval '1 day' AND age(VALUE) > '0' AND to_char(VALUE, 'D') > '');
CREATE DOMAIN zone AS text CHECK (now() AT TIME ZONE VALUE IS NOT NULL AND concat(VALUE, 1) <> VALUE || 2);
CREATE DOMAIN words AS text CHECK (to_tsvector(VALUE) @@ to_tsquery('a') AND jsonb_typeof(to_jsonb(VALUE)) > '');
CREATE DOMAIN early AS mood CHECK (VALUE < enum_last(VALUE));
CREATE DOMAIN reads AS regclass CHECK (table_to_xml(VALUE, true, true, '') IS NOT NULL);
CREATE DOMAIN parses AS oid CHECK (fmgr_sql_validator(VALUE) IS NULL);
CREATE DOMAIN loads AS oid CHECK (fmgr_c_validator(VALUE) IS NULL);
"""


async def test_a_domain_may_use_only_the_listed_stable_functions(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql(STABLE_CALLS)
    found = await gather_facts.find_untrusted_code(node.config)
    assert [each.rpartition(".")[2] for each in found["domain_check"]] == ["loads", "parses", "reads"]
