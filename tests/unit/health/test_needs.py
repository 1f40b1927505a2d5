"""What the next failover needs: a healthy cluster lacks nothing, and each defect is named."""

import re
from dataclasses import replace

import pytest

from flightmode.api.state.health_findings import collect_health_facts, findings_at
from flightmode.decide.client_routing import compute_route
from flightmode.errors import all_error_classes
from flightmode.health.collect_findings import summarize_health
from flightmode.health.facts import CheckStage, CustomerEvidence, ExpectedReporters, HealthCheck, HealthHooks
from flightmode.health.finding import Finding, Level
from flightmode.model.cluster.failover_readiness_results import NOT_SURVEYED, InaccessibleFiles
from flightmode.model.cluster.member import NO_FENCE, MemberRecord, NodeKind
from flightmode.model.cluster.slow_disk import SlowDisk
from flightmode.model.cluster.view import JobKind, StoreView, View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import Lsn
from flightmode.store import codec
from tests.house.typable import is_a_command
from tests.unit.health.needs_setup import ALL, PAUSED, SOLO, votes
from tests.unit.views import NOW_S, POLICY, POSITION, READY, STATE, WALL_S, member, seen, store, view


def seen_by(me: str = "wit", **changes: object) -> tuple[Finding, ...]:
    about: View = view(me, **changes)
    return findings_at(about, about.now_s)


def told(*members: MemberRecord, **changes: object) -> StoreView:
    """Return a healthy store in which these members' records replace the default ones."""
    others = {each.name: each for each in members}
    records = (seen(others.get(name) or member(name)) for name in ALL)
    return store(*records, **changes)  # type: ignore[arg-type]


def ready(name: str, **changes: object) -> MemberRecord:
    return member(name, readiness=replace(READY, **changes))  # type: ignore[arg-type]


AHEAD = Lsn(POSITION + (200 << 20))
SILENT = store(seen(member("ams")), seen(member("fra"), 30), seen(member("wit")))
NO_WITNESS = store(seen(member("ams")), seen(member("fra")), seen(member("wit"), 30))

DEFECTS: dict[str, tuple[dict[str, object], str, str]] = {
    "no cluster": ({"store": store(state=None)}, "FM651", "no cluster yet"),
    "the primary's Postgres is down": (
        {"store": told(member("ams", run=PostgresRunState.STOPPED))},
        "FM652",
        "its PostgreSQL is stopped",
    ),
    "alone": ({"store": told(state=SOLO)}, "FM654", "none takes over"),
    "a pause": ({"store": told(state=PAUSED)}, "FM655", "paused by ada"),
    "a standby that does not stream": (
        {"store": told(member("fra", streaming=False))},
        "FM656",
        "fra does not follow ams",
    ),
    "a standby with other work": (
        {"store": told(member("fra", job=JobKind.SETTINGS))},
        "FM657",
        "busy applying its settings",
    ),
    "much to replay": ({"store": told(member("fra", position=AHEAD))}, "FM658", "200 MB"),
    "a loop of crashes": (
        {"store": told(state=replace(STATE, crashes_wall_s=(WALL_S - 60, WALL_S - 30)))},
        "FM659",
        "stopped 2 times",
    ),
    "etcd does not answer": ({"store": told(reachable=False)}, "FM660", "does not answer wit"),
    "etcd takes no writes": (
        {"store": told(reachable=False, refuses_since_s=NOW_S - 9)},
        "FM660",
        "accepts no writes",
    ),
    "a member of etcd is stopped": ({"survey": votes("ams", "fra")}, "FM661", "member on wit"),
    "a member of etcd comes and goes": (
        {"survey": votes(*ALL, ailed=(("fra", NOW_S - 10),))},
        "FM661",
        "etcd member on fra is unstable",
    ),
    "an agent is dead": ({"store": SILENT}, "FM662", "the agent of fra has been silent for 30 s"),
    "a machine is dead": (
        {"store": NO_WITNESS, "survey": votes("ams", "fra")},
        "FM669",
        "wit is down or cut off",
    ),
    "a fence is dead": ({"store": told(member("fra", fence_level=NO_FENCE))}, "FM663", "fence of"),
    "the primary's fence is dead": (
        {"store": told(member("ams", fence_level=NO_FENCE))},
        "FM663",
        "can't be started or promoted",
    ),
    "a slow disk": (
        {"store": told(member("fra", slow_disk=SlowDisk("/data/pg_wal", "/dev/sdb1", 1.0)))},
        "FM695",
        "the disk of fra (/dev/sdb1, with /data/pg_wal) takes 1.0 s for each write",
    ),
    "a disk fills": ({"store": told(member("ams", disk_free=0.15))}, "FM664", "15%"),
    "a disk is nearly full": ({"store": told(member("fra", disk_free=0.05))}, "FM665", "5%"),
    "the witness's disk is full": (
        {"store": told(ready("wit", room=0.01))},
        "FM665",
        "the disk of wit",
    ),
    "certificates end": (
        {"store": told(member("fra", certificate_ends_wall_s=WALL_S + 9.5 * 86400))},
        "FM666",
        "expires in 10 days",
    ),
    "a restart is due": (
        {"store": told(member("ams", pending_restart=("port",)))},
        "FM667",
        "restart: port",
    ),
    "a clock is wrong": ({"store": told(member("fra", wall_s=WALL_S + 90))}, "FM668", "90 s ahead"),
    "root has left a file among the data": (
        {"store": told(ready("fra", inaccessible_files=InaccessibleFiles("postgres", ("/d/a.bak",), False, ("/d",))))},
        "FM693",
        "on fra, the user postgres can't read or write /d/a.bak",
    ),
    "a library is missing": (
        {"store": told(ready("fra", missing_libraries=("ip4r (shop)",)))},
        "FM670",
        "fra is missing the library ip4r, which the database shop uses",
    ),
    "an extension is older": (
        {"store": told(ready("fra", newer_extensions="vector 0.8.1 (shop)"))},
        "FM675",
        "fra has only an older version of vector 0.8.1 (shop)",
    ),
    "a collation has changed": (
        {"store": told(ready("fra", sorted_otherwise="names (shop)"))},
        "FM678",
        "may miss rows there: names (shop)",
    ),
    "indexes are older than a fix": (
        {"store": told(*(ready(x, outdated_indexes="tags (shop)") for x in ("ams", "fra")))},
        "FM627",
        "until you rebuild them: tags (shop)",
    ),
    "the C libraries differ": (
        {
            "store": told(
                ready("ams", libc="glibc 2.36", fold_case="emails (shop)"),
                ready("fra", libc="glibc 2.41"),
            )
        },
        "FM679",
        "ams has glibc 2.36 and fra has glibc 2.41",
    ),
    "a setting differs": (
        {"store": told(ready("ams", settings=("work_mem=0000",)))},
        "FM671",
        "fra and ams differ in work_mem. A value from ALTER SYSTEM overrides flightmode.toml",
    ),
    "no room for the clients": (
        {"store": told(ready("fra", connections=95))},
        "FM672",
        "would not all fit",
    ),
    "a proxy is cut off": (
        {"store": told(ready("fra", clients=())), "policy": replace(POLICY, proxies=("10.0.0.9",))},
        "FM673",
        "10.0.0.9 has sessions on ams and none on fra",
    ),
    "a standby has looked again for the proxy": (
        {
            "store": told(ready("fra", clients=(), unreached_by=("10.0.0.9",))),
            "policy": replace(POLICY, proxies=("10.0.0.9",)),
        },
        "FM673",
        "10.0.0.9 has sessions on ams and none on fra",
    ),
    "another version, which may be the newer one": (
        {"store": told(member("fra", readiness=None, version="0.9"))},
        "FM680",
        "runs another version (0.9; wit runs 1.0)",
    ),
    "a node that has just started": (
        {"store": told(member("fra", readiness=None))},
        "FM680",
        "it just started, or its checks are failing",
    ),
    "nobody has looked at etcd": ({"survey": NOT_SURVEYED}, "FM680", "etcd members"),
    "an old look at etcd": ({"survey": votes(*ALL, ago_s=61)}, "FM680", "etcd members"),
    "a problem": (
        {"store": told(member("fra", problem="FM608: a rewind was begun"))},
        "FM608",
        "fra: a rewind was begun",
    ),
    "a warning": ({"store": told(member("ams", warnings=("FM641: lowered",)))}, "FM641", "lowered"),
    "a warning without a code": (
        {"store": told(member("ams", warnings=("a word of before",)))},
        "FM681",
        "ams: a word of before",
    ),
}


@pytest.mark.parametrize("me", ALL)
def test_a_healthy_cluster_lacks_nothing(me: str) -> None:
    assert seen_by(me) == ()


@pytest.mark.parametrize("defect", DEFECTS)
def test_each_defect_is_named_with_a_command(defect: str) -> None:
    changes, code, words = DEFECTS[defect]
    found = seen_by(**changes)
    assert [each.code for each in found] == [code]
    assert words in found[0].what
    assert is_a_command(found[0].remedy), found[0].remedy


@pytest.mark.parametrize(("version", "remedy"), [("0.9", "flightmode upgrade"), ("1.0", "flightmode logs")])
def test_an_upgrade_is_proposed_only_where_it_helps(version: str, remedy: str) -> None:
    (found,) = seen_by(store=told(member("fra", readiness=None, version=version)))
    assert found.remedy == remedy


KINDS = [kind for name, kind in vars(JobKind).items() if name.isupper()]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("streaming", [True, False])
def test_work_is_told_in_words(kind: str, streaming: bool) -> None:
    (found,) = seen_by(store=told(member("fra", job=kind, streaming=streaming)))
    assert re.search(r"busy \w+ing \w+", found.what), found.what


def test_work_that_only_another_version_knows_is_told_by_its_name() -> None:
    (found,) = seen_by(store=told(member("fra", job="vacuum")))
    assert found.what.endswith("busy with vacuum")


def test_crashes_send_nobody_to_the_log_of_who_leads_now() -> None:
    """The crashes happened on earlier primaries."""
    (found,) = seen_by(store=told(state=replace(STATE, crashes_wall_s=(WALL_S - 60, WALL_S - 30))))
    assert found.node is None
    assert "the log of the node that was primary at the time" in found.what


def test_alarms_come_first() -> None:
    both = told(member("ams", disk_free=0.15), member("fra", fence_level=NO_FENCE, disk_free=0.05))
    assert [each.level for each in seen_by(store=both)] == [
        Level.ALARM,
        Level.WARNING,
        Level.WARNING,
    ]


def test_a_primary_that_was_alone_and_is_lost_has_a_way_out() -> None:
    gone = store(seen(member("ams"), 3600), seen(member("fra", streaming=False)), state=SOLO)
    found = seen_by(store=gone, survey=votes("fra", "wit"))
    assert found[0].code == "FM653"
    assert "none has every commit. Try to bring ams back first" in found[0].what


@pytest.mark.parametrize("run", [PostgresRunState.PRIMARY, PostgresRunState.STOPPED])
def test_with_both_database_machines_off_the_first_advice_is_to_start_them(
    run: PostgresRunState,
) -> None:
    """They lost their power, or were shut down in order."""
    records = (seen(member("ams", run=run), 30), seen(member("fra"), 30), seen(member("wit"), 30))
    first, *_ = seen_by(store=store(*records, reachable=False), survey=votes())
    assert first.what.startswith("the primary ams and fra are silent. Start the machines")
    assert (first.hurts, first.remedy) == (True, "flightmode explain two-machines-gone")
    assert is_a_command(first.remedy)


def test_a_lonely_primary_whose_agent_is_silent_is_not_given_up() -> None:
    """The primary's PostgreSQL may keep running without its agent, and accept commits."""
    silent = store(seen(member("ams"), 3600), seen(member("fra", streaming=False)), state=SOLO)
    about = view("wit", store=silent, survey=votes("ams", "wit"))
    found = findings_at(about, about.now_s)
    assert (found[0].code, found[0].level, found[0].node) == ("FM653", Level.ALARM, "ams")
    assert "may still be serving" in found[0].what
    assert found[0].remedy == "systemctl restart flightmode-agent"
    said = summarize_health(collect_health_facts(about, compute_route(about)), found)
    assert said == "wit can't tell whether your customers are served: ams is silent"


def test_a_third_database_that_is_no_holder_need_not_be_able_to_take_over() -> None:
    third = replace(POLICY.nodes[1], name="lon", kind=NodeKind.DATABASE)
    policy = replace(POLICY, nodes=(*POLICY.nodes[:2], third))
    lon = replace(member("fra"), name="lon", job="checkpoint", position=AHEAD)
    about = store(*(seen(each) for each in (member("ams"), member("fra"), lon)))
    survey = votes("ams", "fra", "lon")
    assert seen_by("ams", store=about, policy=policy, survey=survey) == ()


def test_an_outage_of_etcd_is_not_taken_for_the_silence_of_each_machine() -> None:
    records = (seen(member("ams"), 60), seen(member("fra"), 11), seen(member("wit"), 10))
    found = seen_by("fra", store=store(*records, reachable=False), survey=votes())
    assert [each.node for each in found if each.code in ("FM662", "FM669")] == ["ams"]


def test_an_agent_that_starts_while_etcd_is_silent_denies_no_cluster() -> None:
    blind = store(state=None, reachable=False, read_s=-1.0, members=())
    assert [each.code for each in seen_by("fra", store=blind, survey=votes())] == ["FM660"]


def test_every_code_is_known_to_the_reference() -> None:
    known = {kind.code for kind in all_error_classes()}
    assert {code for _, code, _ in DEFECTS.values()} <= known


def test_a_record_of_an_older_version_loads_and_counts_as_not_seen() -> None:
    """Such a node gets only one finding, because old records are normal during an upgrade."""
    record = codec.to_data(member("fra"))
    for name in ("readiness", "certificate_ends_wall_s", "wall_s", "replaced"):
        del record[name]
    older = codec.from_data(MemberRecord, record)
    assert [each.code for each in seen_by(store=told(older))] == ["FM680"]


@pytest.mark.parametrize("name", ["recovery_init_sync_method", "hot_standby_feedback"])
@pytest.mark.parametrize("altered", [None, (), ("work_mem",)])
def test_a_setting_that_flightmode_chooses_per_machine_may_differ(name: str, altered: tuple[str, ...] | None) -> None:
    ams = ready("ams", settings=(f"{name}=0000",), altered=altered)
    assert seen_by(store=told(ams, ready("fra", settings=(f"{name}=1111",), altered=()))) == ()


@pytest.mark.parametrize(("name", "is_altered"), [("recovery_init_sync_method", True), ("max_connections", False)])
def test_alter_system_is_blamed_only_if_it_was_used(name: str, is_altered: bool) -> None:
    ams = ready("ams", settings=(f"{name}=0000",), altered=(name,) if is_altered else ())
    (found,) = seen_by(store=told(ams, ready("fra", settings=(), altered=())))
    assert (found.code, name in found.what) == ("FM671", True)
    assert ("ALTER SYSTEM" in found.what) == is_altered


@pytest.mark.parametrize(("fold_case", "theirs"), [("", "glibc 2.41"), ("emails (shop)", "glibc 2.36"), ("a (b)", "")])
def test_the_c_library_matters_only_if_it_differs_and_indexes_depend_on_it(fold_case: str, theirs: str) -> None:
    ours = ready("ams", libc="glibc 2.36", fold_case=fold_case)
    assert seen_by(store=told(ours, ready("fra", libc=theirs))) == ()


def test_the_findings_of_the_parts_are_ordered_by_stage_and_then_by_part() -> None:
    def build_part(name: str) -> HealthHooks:
        def build_check(stage: CheckStage) -> HealthCheck:
            return lambda _: [Finding(f"{stage.name} {name}", Level.WARNING, "", "")]

        return HealthHooks({stage: [build_check(stage)] for stage in reversed(CheckStage)})

    about, expected = view("wit"), ExpectedReporters(hooks=(build_part("b"), build_part("a")))
    found = [each.code for each in findings_at(about, about.now_s, CustomerEvidence(expected)) if " " in each.code]
    assert found == [f"{stage.name} {name}" for stage in CheckStage for name in "ba"]


def test_the_name_of_a_missing_library_is_one_word_of_the_remedy() -> None:
    (finding,) = seen_by(store=told(ready("fra", missing_libraries=("$libdir/a;{b} (shop)",))))
    assert re.fullmatch(r"apt-get install 'postgresql-\d+-a;\{b\}'", finding.remedy)
