"""The checker of `./dev bench schemas` sees each kind of difference, and judges it."""

import pytest

from bench.databases.schema_comparison import Difference, Leeway, compare_answers
from bench.databases.schema_grammar import Case, generate_case
from bench.databases.schema_servers import Site
from bench.databases.schema_verdict import Grade, Trial
from bench.harness.postgres_servers import BIN, Server, room

pytestmark = pytest.mark.integration

_DEFINE = "CREATE OR REPLACE FUNCTION {}(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT {}'"
ORIGINAL = f"""
CREATE TABLE twins AS VALUES (1), (1);
CREATE TABLE exact AS SELECT 0.30000000000000004::float8 AS x;
CREATE TABLE hidden AS VALUES (1), (2); CREATE POLICY one ON hidden USING (column1 = 1);
ALTER TABLE hidden ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE SEQUENCE back START 5 MINVALUE 1; CREATE SEQUENCE ahead; SELECT lo_from_bytea(7001, 'a');
CREATE TABLE calm AS SELECT 1 AS id; CREATE VIEW seen AS TABLE calm;
{_DEFINE.format("shifted", "$1")}; CREATE INDEX stale ON calm (shifted(id));
{_DEFINE.format("broken", "$1")}; CREATE MATERIALIZED VIEW sums AS SELECT broken(id) FROM calm;
CREATE STATISTICS spread ON (broken(id)) FROM calm; CREATE MATERIALIZED VIEW emptied AS TABLE calm;
ALTER DATABASE shop SET extra_float_digits = -3
"""
DAMAGE = f"""
DELETE FROM twins WHERE ctid = '(0,1)'; UPDATE exact SET x = 0.3;
ALTER TABLE hidden NO FORCE ROW LEVEL SECURITY; DELETE FROM hidden WHERE column1 = 2;
ALTER TABLE hidden FORCE ROW LEVEL SECURITY;
SELECT setval('back', 2), nextval('ahead'), lo_put(7001, 0, 'b');
ALTER VIEW seen SET (security_invoker); REFRESH MATERIALIZED VIEW emptied WITH NO DATA;
{_DEFINE.format("shifted", "$1 + 1")}; {_DEFINE.format("broken", "$1 / 0")};
ALTER ROLE web SET TimeZone = 'Asia/Tokyo'; GRANT SELECT ON calm TO PUBLIC
"""
QUESTION = "SELECT timestamptz '2026-01-01 00:00+00'"
STRICTLY = {("sequence", "public.ahead"), ("definition", "ACL public.TABLE calm")}
ALWAYS = {
    *(("rows", f"public.{each}") for each in ("twins", "exact", "hidden")),
    ("sequence", "public.back"),
    ("large objects", ""),
    ("definition", "VIEW public.seen"),
    *(("definition", f"FUNCTION public.{each}(integer)") for each in ("shifted", "broken")),
    ("index", "public.stale"),
    ("index against a scan", "public.stale"),
    ("materialized view", "public.emptied"),
    ("REFRESH", "public.sums"),
    ("ANALYZE", ""),
    ("setting", "TimeZone"),
    ("answer to", QUESTION),
}


def test_the_comparison_sees_each_kind_of_difference_and_nothing_else() -> None:
    case = Case(0, "web", statements=[ORIGINAL], questions=[QUESTION])
    with room("fm-compared-") as base:
        server = Server(base, "plain")
        server.create()
        server.start()
        try:
            site = Site(server.port, BIN)
            site.build(case, "shop")
            original = site.record(case, "shop")
            site.execute("shop", "web", DAMAGE)
            damaged = site.record(case, "shop")
        finally:
            server.stop(immediate=True)

    def list_differences(leeway: Leeway) -> set[tuple[str, str]]:
        return {(each.kind, each.subject) for each in compare_answers(original, damaged, leeway)}

    assert list_differences(Leeway()) == ALWAYS | STRICTLY
    assert list_differences(Leeway(owner=True, gaps=True)) == ALWAYS
    assert list_differences(Leeway(version=True)) >= ALWAYS


def test_a_difference_is_a_fault_unless_a_partial_result_names_it() -> None:
    trial, counter = Trial("undo", 1), [Difference("rows", "public.orders_count", "lacks 1")]
    assert trial.judge_success([]).grade is Grade.EQUAL
    assert trial.judge_refusal("no").grade is Grade.REFUSED
    assert trial.judge_part(["public.orders_count is wrong"], counter).grade is Grade.IN_PART
    faults = (
        trial.judge_success(counter),
        trial.judge_refusal("no", counter),
        trial.judge_part(["public.orders is wrong"], counter),
        trial.judge_failure("pg_restore failed"),
    )
    assert {each.grade for each in faults} == {Grade.FAULT}


def test_the_traits_that_a_fault_prints_repeat_its_case() -> None:
    for seed in range(10):
        case = generate_case(seed, 15)
        assert generate_case(seed, 15, list(case.traits)) == case
        assert generate_case(seed, 15, []).traits == {}
