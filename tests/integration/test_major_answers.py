"""After a major upgrade the owner gets the same answers, or the rehearsal refuses."""

import asyncio
import re
import signal

import psycopg
import pytest

from flightmode.errors import PostgresError, UpgradeBlocked
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.major_upgrade import compatibility_probes, rebuild_text_search_indexes
from flightmode.postgres.major_upgrade.gather_facts import SUPERUSER_TABLES
from flightmode.postgres.major_upgrade.probe_verdict import compare_probe_results
from flightmode.postgres.settings import STAND_IN
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import REMARK, run_statement
from tests.integration.major_answers_setup import STREETS, as_app, ask, open_shop
from tests.integration.major_directories_setup import promote
from tests.integration.major_steps import of, rehearse, start_closed, stop_both, use
from tests.integration.postgres_server import Machine, need
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600), pytest.mark.slow]
FOUND = """
SELECT (SELECT count(*) FROM streets WHERE s LIKE '%ΟΔΟΣ'),
  (SELECT count(*) FROM streets WHERE to_tsvector('simple', s) @@ to_tsquery('simple', 'ΟΔΟΣ')),
  (SELECT count(*) FROM streets WHERE day(at) = '2026-01-01')"""
INVALID = "SELECT indexrelid::regclass::text FROM pg_index WHERE NOT indisvalid ORDER BY 1"


async def test_only_marked_indexes_are_rebuilt_and_with_their_owners_settings() -> None:
    async with Machine("15") as machine:
        ams = await open_shop(machine, STREETS)
        with pytest.raises(psycopg.errors.DivisionByZero):
            await ask(ams, "CREATE INDEX CONCURRENTLY own ON streets (day(at)) WHERE 1 / (id - 1) = 0")

        await ask(ams, "CREATE INDEX once_ccold ON streets (day(at))")
        await ask(ams, "CREATE INDEX hot_ccold ON streets (day(at))")

        await ask(ams, "CREATE EXTENSION ltree; CREATE TABLE tree (path ltree)")
        await ask(ams, "CREATE INDEX paths ON tree USING gist (path)")

        await rebuild_text_search_indexes.mark_for_rebuild(ams.config)
        marked = [name for (name,) in await ask(ams, INVALID)]
        assert marked == ["days", "hot_ccold", "once_ccold", "own", "paths", "words"]
        assert await rebuild_text_search_indexes.rebuild_marked_indexes(ams.config) == []

        assert await ask(ams, INVALID) == [("own",)]
        left = "SELECT relname::text FROM pg_class WHERE relname ~ '_cc'"
        assert await ask(ams, left) == [("hot_ccold",)], "only a replaced index is dropped"
        assert await ask(ams, FOUND) == [(1, 1, 1)]
        assert await ams.sql("SELECT to_regrole(%s)", STAND_IN) == [(None,)]

        await ams.sql("CREATE ROLE flightmode_stand_in LOGIN IN ROLE app")
        await ams.sql(f"COMMENT ON ROLE flightmode_stand_in IS '{REMARK}'")
        assert await rebuild_text_search_indexes.rebuild_marked_indexes(ams.config) == []
        assert await ams.sql("SELECT to_regrole(%s)", STAND_IN) == [(None,)], "a crash left it"


FROM_ELSEWHERE = """
CREATE TABLE letters (words text, kept tsvector);
INSERT INTO letters SELECT w, to_tsvector('german', w) FROM unnest('{Häuser,Zeitungen}'::text[]) w;
CREATE TABLE tags (id int PRIMARY KEY, tag text); INSERT INTO tags VALUES (1, 'Wohnungen Bäume');
ALTER TABLE tags ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TABLE posts (id int PRIMARY KEY, kept tsvector);
INSERT INTO posts VALUES (1, to_tsvector('german', 'Wohnungen Bäume'));
CREATE TABLE tagged (post int REFERENCES posts, tag int REFERENCES tags);
CREATE TABLE notes (tag int REFERENCES tags, words text, kept tsvector);
INSERT INTO notes VALUES (NULL, 'the roads', to_tsvector('english', 'the roads'));
CREATE FUNCTION stem(text) RETURNS text IMMUTABLE LANGUAGE sql
  RETURN to_tsvector('german', $1)::text;
ALTER TABLE letters ADD CONSTRAINT apart EXCLUDE USING hash (stem(words) WITH =);
ALTER TABLE notes ADD CONSTRAINT partly EXCLUDE USING hash (words WITH =) WHERE (tag > 0)
"""
ANOTHER_STEMMER = "UPDATE pg_ts_dict SET dictinitoption = 'language = english' WHERE "


async def test_the_probes_notice_another_stemmer_wherever_its_words_are_kept() -> None:
    async with Machine("15") as machine:
        ams = await open_shop(machine, FROM_ELSEWHERE)
        asked = await compatibility_probes.plan_probes(ams.config, 18)
        before = await compatibility_probes.run_probes(ams.config, asked)
        async with open_short_session(ams.config, "shop") as link:
            await run_statement(link, f"{ANOTHER_STEMMER} dictname = 'german_stem'")
            after = await compatibility_probes.run_probes(ams.config, asked)
            judged = zip(asked, before, after, strict=True)
            assert [each.error for each in (*before, *after) if each.error] == []
            assert {each[0].name for each in judged if compare_probe_results(*each, 18)} == {
                "shop.public.letters.kept",
                "shop.public.posts.kept",
                "shop.public.apart",
            }

            assert await run_statement(link, SUPERUSER_TABLES) == []
            for table in ("letters", "notes"):
                await run_statement(link, f"ALTER TABLE public.{table} OWNER TO postgres")
            assert await run_statement(link, SUPERUSER_TABLES) == [("shop.public.letters",)]


async def test_no_search_misses_a_row_before_during_or_after_the_rebuild() -> None:
    """The standby takes over without any WAL of the new version, and crashes in the rebuild."""
    need("18")
    async with Machine("15") as machine:
        ams = await open_shop(machine, STREETS)
        fra = await machine.standby("fra", of=ams)
        assert await ask(ams, FOUND) == [(1, 1, 1)]
        await stop_both(ams, fra, 18)
        await of(ams).upgrade()
        await start_closed(ams, 18)
        await of(fra).build_standby("ams")
        await ams.stop(signal.SIGQUIT)
        await of(fra).switch_data_dir()
        await use(fra, 18)
        await fra.start(PostgresRole.STANDBY)
        assert await ask(fra, FOUND) == [(1, 1, 1)]
        await promote(fra)
        assert await ask(fra, INVALID) == [("days",), ("trigrams",), ("words",)]

        async def has_begun() -> bool:
            return any("_ccnew" in name for (name,) in await ask(fra, INVALID))

        async with as_app(fra) as writer:
            await writer.execute("BEGIN; LOCK streets IN ROW EXCLUSIVE MODE")
            finishing = asyncio.create_task(of(fra).finish())
            await until(has_begun, "the rebuild waits for the writer")
            assert await ask(fra, FOUND) == [(1, 1, 1)]
            await fra.sql("CHECKPOINT")
            await fra.stop(signal.SIGQUIT)
            await writer.close()
        with pytest.raises(PostgresError):
            await finishing
        await fra.start(PostgresRole.PRIMARY)
        assert await has_begun()
        assert await ask(fra, FOUND) == [(1, 1, 1)]

        await of(fra).finish()

        assert (await of(fra).read_progress()).warnings == ()
        assert await ask(fra, INVALID) == []
        assert await ask(fra, FOUND) == [(1, 1, 1)]


WITHOUT_PATH = """
CREATE EXTENSION citext;
CREATE FUNCTION inner_one(int) RETURNS int IMMUTABLE LANGUAGE sql RETURN $1;
CREATE FUNCTION outer_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN inner_one($1); END';
CREATE FUNCTION is_ann(citext) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RETURN $1 = 'ann'; END $$;
CREATE TABLE people (i int, name citext); INSERT INTO people VALUES (1, 'Ann');
CREATE UNIQUE INDEX numbered ON people (outer_one(i));
CREATE MATERIALIZED VIEW numbers AS SELECT outer_one(i) FROM people;
CREATE VIEW anns AS SELECT name FROM people WHERE is_ann(name);
CREATE MATERIALIZED VIEW kept_anns AS TABLE anns;
CREATE MATERIALIZED VIEW clock AS SELECT now();
"""
STORED_WORDS = """
CREATE TABLE signs (s text, made tsvector GENERATED ALWAYS AS (to_tsvector('simple', s)) STORED,
  kept tsvector, price numeric(5, 1) GENERATED ALWAYS AS (length(s) / 3.0) STORED);
INSERT INTO signs (s, kept) VALUES ('ΟΔΟΣ', to_tsvector('simple', 'ΟΔΟΣ'));
ALTER TABLE signs ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE TABLE books (title text, author text, kept tsvector);
INSERT INTO books VALUES ('Roads', 'İbrahim ΟΔΟΣ', to_tsvector('english', 'Roads'));
CREATE TABLE letters (sender text, kept tsvector);
INSERT INTO letters SELECT s, to_tsvector('german', s) FROM concat('Müller Kaelte Zeitungen') AS s;
CREATE MATERIALIZED VIEW authors AS SELECT to_tsvector('simple', author) FROM books;
"""
WARNED_OF = """
CREATE FUNCTION pages() RETURNS refcursor LANGUAGE plpgsql AS
  'DECLARE c CURSOR FOR SHOW lc_collate; BEGIN OPEN c; RETURN c; END';
CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON people DEFERRABLE
  FOR EACH ROW EXECUTE FUNCTION nothing();
CREATE UNLOGGED TABLE parted (i int) PARTITION BY RANGE (i);
"""
REPAIRS = """
ALTER FUNCTION outer_one SET search_path = public; ALTER FUNCTION is_ann SET search_path = public;
DROP TABLE signs, letters; DROP MATERIALIZED VIEW authors
"""
OF_THE_SUPERUSER = """
CREATE ROLE boss CREATEROLE PASSWORD 'md500000000000000000000000000000000';
ALTER ROLE boss SET timezone = 'Asia/Shanghai';
REVOKE CONNECT ON DATABASE postgres FROM PUBLIC;
CREATE FUNCTION modest() RETURNS int LANGUAGE plpgsql AS
  $$ BEGIN ASSERT 'postgres' NOT IN (current_user, session_user); RETURN 1; END $$;
CREATE MATERIALIZED VIEW of_postgres AS SELECT modest() WITH NO DATA
"""


async def test_the_rehearsal_refuses_other_answers_and_passes_after_its_remedies() -> None:
    need("18")
    async with Machine("15") as machine:
        ams = await open_shop(machine, f"{STREETS};{WITHOUT_PATH}{STORED_WORDS}{WARNED_OF}")
        await ams.sql(OF_THE_SUPERUSER)
        with pytest.raises(UpgradeBlocked) as refusal:
            await rehearse(ams, 18, [])
        lines = refusal.value.message.splitlines()[1:]
        named = {(x.split()[0], x.partition("shop.public.")[2].split()[0].strip(":")) for x in lines}
        assert named == {
            ("[analyze]", "people"),
            ("[index]", "numbered"),
            ("[refresh]", "numbers"),
            ("[refresh]", "kept_anns"),
            ("[refresh]", "authors"),
            ("[generated]", "signs.made"),
            ("[lexemes]", "signs.kept"),
            ("[lexemes]", "letters.kept"),
        }, lines

        await ask(ams, REPAIRS)
        await rehearse(ams, 18, warnings := list[str]())

        assert [sorted(each.rpartition(": ")[2].split(", ")) for each in warnings] == [
            ["shop.public.pages()"],
            ["boss"],
            ["shop.public.pages()"],
            ["postgres.public.modest()"],
            ["Asia/Shanghai (CST)"],
            ["boss"],
            ["shop.public.people.late"],
            ["shop.public.books.kept"],
            ["shop.public.days", "shop.public.trigrams", "shop.public.words"],
        ], warnings
        await ask(ams, "CREATE UNIQUE INDEX single ON books (to_tsvector('simple', title))")
        await ams.sql("CREATE DATABASE retired CONNECTION LIMIT 0")
        closed, found = await of(ams).find_obstacles(18)
        assert (closed.name, closed.problem[-7:]) == ("closed_database", "retired")
        assert (found.name, found.problem[-18:]) == ("search_constraint", "shop.public.single")


async def test_version_16_analyzes_and_rebuilds_with_the_databases_search_path() -> None:
    need("16")
    async with Machine("15") as machine:
        ams = await machine.primary()
        await ams.sql("CREATE DATABASE shop OWNER app")
        await ask(ams, f"{WITHOUT_PATH} CREATE INDEX ON people (outer_one(i))")
        await of(ams).prepare(16)
        await ams.stop()
        await of(ams).upgrade()
        await start_closed(ams, 16)
        await of(ams).finish()
        assert (await of(ams).read_progress()).warnings == ()
        assert await rebuild_text_search_indexes.list_marked_indexes(ams.config) == []


INLINED = """
CREATE FUNCTION inner_one(int) RETURNS int IMMUTABLE LANGUAGE sql RETURN $1;
CREATE FUNCTION inlined(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT inner_one($1)';
CREATE TABLE sums (i int, made int GENERATED ALWAYS AS (inlined(i)) STORED);
CREATE INDEX bad ON sums (i) WHERE inlined(i) > 0;
CREATE INDEX good ON sums (inner_one(i), (i + 1));
CREATE TABLE split (i int) PARTITION BY RANGE (inlined(i))
"""


async def test_the_rehearsal_names_what_pg_upgrade_could_not_create() -> None:
    need("18")
    async with Machine("15") as machine:
        ams = await open_shop(machine, INLINED)
        with pytest.raises(UpgradeBlocked, match="SET search_path") as refusal:
            await rehearse(ams, 18, [])
        named = re.findall(r"can't create shop\.public\.(\S+)", refusal.value.message)
        assert named == ["bad", "split", "sums.made"]
