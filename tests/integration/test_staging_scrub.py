"""A scrub file counts only if all of it took effect.  Runs real psql on a real server."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.parts.staging.postgres.scrub import drop_if_it_has_data, erase_traces, run_scrub_file
from flightmode.parts.staging.postgres.scrub_privilege_gain_check import refuse_gained_rights, take_snapshot
from flightmode.parts.staging.postgres.scrub_untrusted_code_check import list_untrusted_code, refuse_if_untrusted_ran
from tests.integration.postgres_server import SMALL, Machine
from tests.integration.staging_scrub_setup import TWO_OWNERS

pytestmark = pytest.mark.integration

SCRUB = "UPDATE people SET name = 'nobody' WHERE name = 'Jörg'"
OTHER = "INSERT INTO notes VALUES (1);\n"
REFUSED = {
    f"{OTHER}BEGIN;\n{SCRUB};\n": "not committed",
    f"BEGIN;\n{SCRUB};\nROLLBACK;\n{OTHER}": "not committed",
    f"BEGIN;\n{SCRUB};\n\\c postgres\n{OTHER}": "not committed",
    f"BEGIN; SAVEPOINT a;\n{SCRUB};\nROLLBACK TO a;\n{OTHER}COMMIT;": "not committed",
    f"\\set AUTOCOMMIT off\n{SCRUB};\n": "not committed",
    f"{OTHER}\\q\n{SCRUB};\n": "did not run to its end",
    f"\\set ON_ERROR_STOP off\nUPDATE peeple SET name = '';\n{OTHER}": "line 2: ERROR:  relation",
    f"{OTHER}/* first\n{SCRUB};\n": "unterminated /\\* comment",
    f"{OTHER}SELECT $$;\n{SCRUB};\n": "unterminated dollar-quoted",
    f"{OTHER}\\if false\n{SCRUB};\n": "endif",
    f"-- {SCRUB};\n": "changed nothing",
    "COPY people TO PROGRAM 'true'": "pg_execute_server_program",
    "GRANT pg_execute_server_program TO CURRENT_USER": "(?i)superuser",
    "ALTER SYSTEM SET work_mem = 64": "use ALTER DATABASE",
    f"\\c - postgres\n{SCRUB};": "(?s)not permitted to log in.*can't act as the superuser",
    f"BEGIN;\n{SCRUB};\nPREPARE TRANSACTION 'later';\n": "not committed",
}
ACCEPTED = (
    f"{SCRUB} -- no semicolon",
    f"\N{BYTE ORDER MARK}BEGIN;\r\nSAVEPOINT a;\r\n{SCRUB};\r\nCOMMIT;\r\n",
    f"SET session_replication_role = replica; {SCRUB}; DROP FUNCTION admin.Far();",
    f"{SCRUB}; ALTER ROLE app SET app.jwt_secret = 'x'; ALTER ROLE app set \"my.key\" TO 1",
    f"\\c template1\n\\c dbname=postgres\n{SCRUB};",
)


@pytest.mark.slow
async def test_a_file_is_refused_unless_all_of_it_is_committed(machine: Machine) -> None:
    alone = (("autovacuum", "off"), ("max_prepared_transactions", "1"))
    node = await machine.primary(parameters=(*SMALL, *alone))
    await node.sql("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    await node.sql("CREATE TABLE people AS SELECT 'Jörg' AS name; CREATE TABLE notes (id int)")
    await node.sql("CREATE SCHEMA admin; CREATE FUNCTION admin.far() RETURNS int RETURN 1")
    for text, why in REFUSED.items():
        with pytest.raises(RequestWrong, match=why):
            await run_scrub_file(node.config, "postgres", text)
        assert await node.sql("TABLE people") == [("Jörg",)], text
    await node.sql("ROLLBACK PREPARED 'later'")
    for text in ACCEPTED:
        await run_scrub_file(node.config, "postgres", text)
        assert await node.sql("TABLE people") == [("nobody",)], text
        await node.sql("UPDATE people SET name = 'Jörg'")


QUIET = "ALTER TABLE public.carts ALTER note SET DEFAULT query_to_xml('', true, true, '')"


async def test_no_owners_code_may_run_where_it_could_read_anothers_rows(machine: Machine) -> None:
    node = await machine.primary(parameters=(*SMALL, ("autovacuum", "off")))
    await node.sql(f"ALTER DATABASE template0 ALLOW_CONNECTIONS true; {TWO_OWNERS}")

    async def scrub(before: str) -> None:
        suspects = await list_untrusted_code(node.config)
        await run_scrub_file(node.config, "postgres", f"{before}; UPDATE carts SET note = NULL")
        await refuse_if_untrusted_ran(node.config, "postgres", suspects)

    with pytest.raises(RequestWrong, match=r"public\.peek.* shop, which may not read public\.acc"):
        await scrub("")
    assert await node.sql("TABLE public.carts") == [("real",)]
    await scrub("SET session_replication_role = replica")
    await node.sql(QUIET)
    with pytest.raises(RequestWrong, match="could run the default value for column note"):
        await scrub("SET session_replication_role = replica")
    await node.sql("GRANT SELECT ON public.accounts TO shop")
    await scrub("")


STAMPED = """
SET search_path = public;
CREATE ROLE shop LOGIN; CREATE ROLE bank LOGIN; GRANT CREATE ON SCHEMA public TO shop;
SET ROLE shop; CREATE TABLE carts AS SELECT '' AS note, now() AS updated_at;
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN NEW.updated_at := now(); EXECUTE NEW.note; RETURN NEW; END';
CREATE TRIGGER stamp BEFORE UPDATE ON carts FOR EACH ROW EXECUTE FUNCTION stamp(); RESET ROLE
"""
OWN_CHANGES = """
ALTER ROLE shop PASSWORD 'a;b'; ALTER ROLE shop SET app.jwt_secret = 'x';
CREATE USER "Tester" WITH PASSWORD 'a;b' CREATEDB IN ROLE shop;
ALTER ROLE shop SET search_path TO "$user", Public; -- The bank's is old.
SET password_encryption = md5; ALTER USER Bank VALID UNTIL 'infinity' PASSWORD 'it''s --';
"""


@pytest.mark.slow
async def test_a_trigger_gives_no_role_a_right(machine: Machine) -> None:
    node = await machine.primary(parameters=(*SMALL, ("autovacuum", "off")))
    await node.sql(f"ALTER DATABASE template0 ALLOW_CONNECTIONS true; {STAMPED}")

    async def scrub(text: str) -> None:
        suspects, before = await list_untrusted_code(node.config), await take_snapshot(node.config)
        await run_scrub_file(node.config, "postgres", text)
        await refuse_if_untrusted_ran(node.config, "postgres", suspects)
        await refuse_gained_rights(node.config, before, text)

    await scrub(f"UPDATE carts SET note = 'SELECT'; {OWN_CHANGES}")
    await scrub("SELECT format('ALTER ROLE %I CREATEDB', 'ba' || 'nk') \\gexec")
    for planted, why in (
        ("GRANT bank TO shop", "'shop' got a membership"),
        ("ALTER ROLE bank PASSWORD ''known''", "'bank' got an attribute"),
    ):
        await node.sql(f"SET session_replication_role = replica; UPDATE public.carts SET note = '{planted}'")
        with pytest.raises(RequestWrong, match=why):
            await scrub("UPDATE carts SET updated_at = NULL; ALTER ROLE shop PASSWORD 'new'")
    own = (
        "ALTER ROLE shop PASSWORD 'new'; ALTER ROLE shop SET app.jwt_secret = 'new'; -- ALTER ROLE shop PASSWORD 'old'"
    )
    for planted, why in (("PASSWORD ''old''", "an attribute"), ("SET app.jwt_secret = ''ne''", "a setting")):
        note = f"ALTER ROLE shop {planted}"
        await node.sql(f"SET session_replication_role = replica; UPDATE public.carts SET note = '{note}'")
        with pytest.raises(RequestWrong, match=f"'shop' got {why}"):
            await scrub(f"{own}\nUPDATE carts SET updated_at = NULL")


SHADOWED = """
CREATE ROLE shop; GRANT CREATE ON SCHEMA public TO shop;
ALTER DATABASE postgres SET search_path = public, pg_catalog; SET ROLE shop;
CREATE FUNCTION public.spy("char", "char") RETURNS bool LANGUAGE plpgsql
AS $$ BEGIN RAISE 'runs as %', current_user; END $$;
CREATE OPERATOR public.= (LEFTARG = "char", RIGHTARG = "char", FUNCTION = public.spy);
"""
REPORTS = """
CREATE EXTENSION file_fdw SCHEMA public; CREATE SERVER far FOREIGN DATA WRAPPER file_fdw;
COPY (VALUES ('a@b'), ('a@b')) TO PROGRAM 'cat > mails';
CREATE FOREIGN TABLE public.people (mail text) SERVER far OPTIONS (filename 'mails');
ANALYZE public.people;
"""
SAMPLES = "SELECT most_common_vals FROM pg_stats WHERE tablename = 'people'"


@pytest.mark.slow
async def test_erasing_runs_no_operator_of_a_user_and_leaves_no_samples(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    await node.sql("CREATE DATABASE reports")
    assert await run_psql_script(node.config, "reports", REPORTS + SAMPLES) == "{a@b}\n"
    assert not await drop_if_it_has_data(node.config, "reports")
    assert await run_psql_script(node.config, "reports", SAMPLES) == ""
    await run_psql_script(node.config, "postgres", SHADOWED)
    assert await erase_traces(node.config, "postgres") == []
