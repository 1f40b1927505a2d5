"""etcd's members follow the list of nodes, and a removed member's data never blocks a new one."""

import os
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.etcd_command import etcd_argv
from flightmode.errors import RequestUnfinished, RequestWrong
from flightmode.model.cluster.etcd_start import EtcdSeat
from flightmode.operations.nodes.reinstall import check_replaceable
from flightmode.provision.rollout.reconcile_etcd_members import (
    DROP_IN,
    ETCD_DATA,
    HELD,
    add_member,
    build_join_drop_in,
    describe_moved_nodes,
    find_version_conflict,
    nodes_without_member,
    parse_member_id,
    plan_data_cleanup,
    promote_learners,
    remove_stray_member,
)
from flightmode.store.etcd_local_member import LocalEtcdMember
from flightmode.store.etcd_rejoin import classify_seat
from tests.unit.provision.plan_setup import CONFIG, TEXT
from tests.unit.provision.rollout.etcd_members_setup import Members, member, three
from tests.unit.provision.uninstall_setup import SYSTEMCTL
from tests.unit.statuses import status_of
from tests.wait import WAIT_S

AWAY = parse_config(TEXT.replace("10.0.0.2", "10.0.0.77"), name="it")
"""The configuration with fra at another address."""


async def test_a_node_that_comes_anew_is_another_member_and_is_announced_once() -> None:
    members = three()
    first = await add_member(members.calls, CONFIG, "fra")
    assert first == 100
    assert [each.id for each in members.known] == [1, 3, 100]
    assert await add_member(members.calls, CONFIG, "fra") == first


@pytest.mark.slow
@pytest.mark.parametrize("silent", [1, 2, 3])
async def test_what_etcd_does_not_answer_just_now_is_done_all_the_same(silent: int) -> None:
    """etcd refuses changes during an election, and for 5 s after a member has connected."""
    members = three()
    members.unsettled = silent
    assert await add_member(members.calls, CONFIG, "fra") == 100
    assert [each.id for each in members.known] == [1, 3, 100]
    members.known = (*members.known[:2], member(9, "old", "10.0.0.99"))
    members.unsettled = silent
    await remove_stray_member(members.calls, CONFIG)
    assert [each.id for each in members.known] == [1, 3]


async def test_no_machine_has_the_seat_while_its_member_changes() -> None:
    members, seen = three(), set[int | None]()
    members.asked = lambda: seen.add(members.seats["fra"])
    assert await add_member(members.calls, CONFIG, "fra") == members.seats["fra"]
    assert seen == {None}


async def test_who_comes_anew_at_another_address_leaves_nothing_at_the_one_before() -> None:
    """The announced machine never started, or it started and was lost too."""
    members = three()
    assert await add_member(members.calls, AWAY, "fra") == 100
    assert await add_member(members.calls, CONFIG, "fra") == 101
    assert [each.id for each in members.known] == [1, 3, 101]
    *others, new = members.known
    members.known = (*others, replace(new, name="fra"))
    assert await add_member(members.calls, AWAY, "fra", held=101) == 102
    assert [each.id for each in members.known] == [1, 3, 102]


async def test_one_that_has_started_comes_back_under_its_number_only_with_its_data() -> None:
    members = three()
    assert await add_member(members.calls, CONFIG, "fra", gone=7, held=2) == 2
    assert await add_member(members.calls, CONFIG, "fra", gone=2, held=2) == 100
    *others, new = members.known
    members.known = (*others, replace(new, name="fra"))
    assert await add_member(members.calls, CONFIG, "fra", gone=2) == 101


async def test_only_who_is_not_in_the_file_is_struck_off_and_nobody_is_announced() -> None:
    """A node without an etcd member is lost, and may never start."""
    members = three()
    members.known = (members.known[0], member(9, "old", "10.0.0.99"))
    await remove_stray_member(members.calls, CONFIG)
    await remove_stray_member(members.calls, CONFIG)
    assert [each.id for each in members.known] == [1]


async def test_who_comes_has_no_vote_before_it_has_started() -> None:
    members = three()
    await add_member(members.calls, CONFIG, "fra")
    with pytest.raises(RequestUnfinished, match=r"etcd on fra has not joined .* no contact"):
        await promote_learners(members.calls, CONFIG, ["fra"], within_s=0.0)
    assert [each.learner for each in members.known] == [False, False, True]
    *others, new = members.known
    members.known, members.unsettled = (*others, replace(new, name="fra")), 1
    await promote_learners(members.calls, CONFIG, ["fra"], within_s=WAIT_S)
    assert not any(each.learner for each in members.known)
    await promote_learners(members.calls, CONFIG, ["fra"], within_s=0.0)


async def test_an_absent_member_does_not_count_as_promoted() -> None:
    with pytest.raises(RequestUnfinished, match="etcd has no member at"):
        await promote_learners(Members(three().known[:1]).calls, CONFIG, ["ams", "fra"], within_s=0.0)


async def test_who_comes_is_told_of_just_the_members_that_there_are() -> None:
    """etcd exits if its initial list doesn't match the actual members.  Here `wit` is lost."""
    members = Members(three().known[:1])
    number = await add_member(members.calls, CONFIG, "fra")
    text = build_join_drop_in(number, members.known, CONFIG).content.decode()
    told = 'Environment="ETCD_INITIAL_CLUSTER=ams=https://10.0.0.1:2380,fra=https://10.0.0.2:2380"'
    assert told in text.splitlines()


async def test_a_machine_is_invited_only_once_it_has_this_members_drop_in(monkeypatch: pytest.MonkeyPatch) -> None:
    members = Members(three().known[:1])
    number = await add_member(members.calls, CONFIG, "fra")
    for prepared, seat in ((number + 1, EtcdSeat.ANNOUNCED), (number, EtcdSeat.INVITED)):
        for line in build_join_drop_in(prepared, members.known, CONFIG).content.decode().splitlines()[2:]:
            name, _, value = line.removeprefix("Environment=").strip('"').partition("=")
            monkeypatch.setenv(name, value)
        local = LocalEtcdMember(Path(), etcd_argv(CONFIG, "fra", Path(), Path()))
        assert classify_seat(members.known[-1], local.prepared_id) is seat


def test_nodes_that_etcd_goes_on_without_are_lost_and_have_not_moved() -> None:
    known = three().known
    assert nodes_without_member(known[:1], CONFIG) == {"fra", "wit"}
    assert describe_moved_nodes(known[:1], CONFIG) == {}
    assert nodes_without_member(known, CONFIG) == nodes_without_member((), CONFIG) == frozenset()
    other = (known[0], member(9, "old", "10.0.0.99"))
    assert nodes_without_member(other, CONFIG) == frozenset(), "one of them may be that one"
    assert [*describe_moved_nodes(other, CONFIG)] == ["fra", "wit"]


@pytest.mark.parametrize(
    ("offered", "members", "fits"),
    [
        ("3.4.23+dfsg-1+b5\n", ("3.4.23", "3.5.16"), True),
        ("3.4.23+dfsg-1+b5\n", ("3.5.16", "3.5.16"), False),
        ("3.5.16-4\n", ("3.4.23",), True),
        ("3.10.1", ("3.9.0",), True),
        ("", ("3.5.16",), True),
        ("3.4.23", (), True),
    ],
)
def test_etcd_takes_no_member_that_is_older_than_all_others(offered: str, members: tuple[str, ...], fits: bool) -> None:
    assert (find_version_conflict(offered, members) is None) is fits


def test_nodes_that_are_where_etcd_has_them_have_not_moved() -> None:
    assert describe_moved_nodes(three().known, CONFIG) == {}
    assert describe_moved_nodes((), CONFIG) == {}, "nobody to ask: a first provision"


def test_a_node_with_another_host_in_the_file_is_told_with_both_addresses() -> None:
    members = three()
    members.known = (members.known[0], member(2, "fra", "10.0.0.77"), members.known[2])
    assert describe_moved_nodes(members.known, CONFIG) == {
        "fra": "etcd has fra at https://10.0.0.77:2380, but flightmode.toml says https://10.0.0.2:2380"
    }


def test_another_port_of_its_etcd_is_another_address_too() -> None:
    text = TEXT.replace('"10.0.0.2"', '"10.0.0.2"\netcd_peer_port = 2999')
    assert [*describe_moved_nodes(three().known, parse_config(text, name="it"))] == ["fra"]


def test_a_node_with_another_name_is_told_as_well() -> None:
    config = parse_config(TEXT.replace("nodes.fra", "nodes.par"), name="it")
    told = "etcd has fra at https://10.0.0.2:2380, but flightmode.toml has par there"
    assert describe_moved_nodes(three().known, config) == {"par": told}


def test_a_node_with_another_name_and_another_host_is_unknown_to_etcd() -> None:
    text = TEXT.replace("nodes.fra", "nodes.par").replace("10.0.0.2", "10.0.0.77")
    (told,) = describe_moved_nodes(three().known, parse_config(text, name="it")).values()
    assert told.startswith("etcd has no member par at https://10.0.0.77:2380; it has ams at ")


async def test_who_was_announced_at_another_address_has_not_moved_before_it_starts_either() -> None:
    """This is `node replace` without --by, after the address in flightmode.toml was edited."""
    members = three()
    members.known = (members.known[0], member(2, "fra", "10.0.0.77"), members.known[2])
    await add_member(members.calls, CONFIG, "fra")
    assert [each.name for each in members.known] == ["ams", "wit", ""]
    assert describe_moved_nodes(members.known, CONFIG) == {}


async def test_after_the_members_have_followed_the_file_nobody_has_moved() -> None:
    members = three()
    members.known = (*members.known[:2], member(9, "old", "10.0.0.99"))
    await remove_stray_member(members.calls, CONFIG)
    await add_member(members.calls, CONFIG, "wit")
    assert describe_moved_nodes(members.known, CONFIG) == {}


@dataclass
class Disk:
    """A temporary directory with etcd's data, in which the real shell commands run."""

    home: Path

    @property
    def data(self) -> Path:
        return self.home / "etcd"

    @property
    def drop_in(self) -> Path:
        return self.home / "rejoin.conf"

    def clears(self, number: int) -> str:
        (step,) = plan_data_cleanup("fra", number).steps
        assert step.tells
        return self._said(step.command)

    def holds(self) -> int | None:
        return parse_member_id(self._said(HELD))

    def _said(self, command: str) -> str:
        text = command.replace(ETCD_DATA, str(self.data)).replace(DROP_IN, str(self.drop_in))
        path = f"{self.home}{os.pathsep}{os.environ['PATH']}"
        done = subprocess.run(["sh", "-c", text], capture_output=True, text=True, env={"PATH": path})
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    program = tmp_path / "systemctl"
    program.write_text(SYSTEMCTL)
    program.chmod(0o755)
    made = Disk(tmp_path)
    (made.data / "member" / "wal").mkdir(parents=True)
    return made


def test_data_of_a_member_that_was_struck_off_go_aside_with_etcd_stopped(disk: Disk) -> None:
    (disk.home / "flightmode-etcd.service.load").write_text("loaded\n")
    (disk.home / "flightmode-etcd.service.active").write_text("active\n")
    (disk.home / "flightmode-etcd.service.after").write_text("inactive\n")
    kept = Path(disk.clears(100))
    assert kept.name.startswith("etcd.old-")
    assert (kept / "member" / "wal").is_dir()
    assert not disk.data.exists()
    assert (disk.home / "flightmode-etcd.service.active").read_text() == "inactive\n"


def test_data_of_the_new_member_itself_are_left_alone_when_it_is_typed_again(disk: Disk) -> None:
    """The data may hold writes that this member has acknowledged to the others."""
    disk.drop_in.write_bytes(build_join_drop_in(100, three().known, CONFIG).content)
    assert disk.clears(100) == ""
    assert (disk.data / "member" / "wal").is_dir()
    assert disk.clears(101) != "", "another one was announced since"
    assert not disk.data.exists()


def test_a_machine_says_which_member_its_data_are_of(disk: Disk) -> None:
    assert disk.holds() is None, "the others knew that member before we announced one"
    disk.drop_in.write_bytes(build_join_drop_in(0xAB12, three().known, CONFIG).content)
    assert disk.holds() == 0xAB12
    (disk.data / "member" / "wal").rmdir()
    (disk.data / "member").rmdir()
    assert disk.holds() is None, "they are gone"


def test_a_bare_host_has_nothing_to_clear(disk: Disk) -> None:
    (disk.data / "member" / "wal").rmdir()
    (disk.data / "member").rmdir()
    assert disk.clears(100) == ""
    disk.data.rmdir()
    assert disk.clears(100) == ""


def test_a_node_that_is_heard_of_is_replaced_only_by_force() -> None:
    node = {"name": "fra", "heard": True}
    nodes = [{"name": "ams", "heard": True}, node]
    status = {"writes": "ams", "route": "", "store_reachable": True, "nodes": nodes}
    with pytest.raises(RequestWrong, match="fra still responds"):
        check_replaceable(status_of(status), "fra", force=False)
    check_replaceable(status_of(status), "fra", force=True)
    node["heard"] = False
    check_replaceable(status_of(status), "fra", force=False)
    for force in (True, False):
        with pytest.raises(RequestWrong, match="ams is the primary"):
            check_replaceable(status_of(status), "ams", force=force)


def test_a_primary_that_is_gone_is_replaced_only_after_another_one_leads() -> None:
    """A switchover is impossible, because a silent primary can't hand over."""
    nodes = [{"name": "ams", "heard": False}, {"name": "fra", "heard": True}]
    status = {"writes": "ams", "route": "", "store_reachable": True, "nodes": nodes}
    with pytest.raises(RequestWrong, match="is the primary and is silent") as refused:
        check_replaceable(status_of(status), "ams", force=True)
    assert refused.value.hint_text == "flightmode failover --help"
