"""Tests the checks that a host belongs to this cluster, and still has its etcd data."""

from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import HostUnfit, NotAdoptable
from flightmode.operations.checks.node_identity import check_etcd_data_present
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki import CertificateAuthority
from flightmode.provision.adopt_inspect import refuse_existing_node
from flightmode.provision.checks.forbidden_config_edits import ANOTHER_S, WHOSE
from flightmode.provision.desired.desired_state import DesiredHost, HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import HostFacts, UnitState
from flightmode.provision.facts_with_parts import parse_facts
from flightmode.provision.plan import plan_host_steps
from flightmode.remote.port import RemoteCommandResult
from flightmode.store.etcd_members import EtcdMember
from tests.unit.provision.plan_setup import BUNDLE, CONFIG, NOW_S, RELEASE, done

OURS, THEIRS = CertificateAuthority.create("main"), CertificateAuthority.create("main")


def want(name: str, authority: bytes = OURS.pem) -> DesiredHost:
    return build_desired_host(CONFIG, name, HostBundle({**BUNDLE.files, "tls/ca.crt": authority}))


def unfit(host: DesiredHost, facts: HostFacts) -> tuple[str, ...]:
    return plan_host_steps(CONFIG, host, facts, RELEASE, NOW_S).unfit


@pytest.mark.parametrize("name", ["ams", "wit", "web"])
def test_a_second_init_takes_no_machine_of_a_cluster_that_runs(name: str) -> None:
    host = want(name)
    assert unfit(host, replace(done(host), authority=OURS.pem)) == ()
    (told,) = unfit(host, replace(done(host), authority=THEIRS.pem))
    assert told == ANOTHER_S
    assert "`flightmode regain`" in WHOSE


def test_data_are_enough_to_belong_to_somebody_and_a_first_try_in_vain_is_not() -> None:
    host = want("ams")
    begun = replace(done(host), authority=THEIRS.pem, units={}, serves=None)
    assert not any("authority" in each for each in unfit(host, begun))
    assert any("authority" in each for each in unfit(host, replace(begun, has_data=True)))


def test_a_host_that_trusts_two_authorities_belongs_to_both() -> None:
    facts = replace(done(want("ams")), authority=THEIRS.pem + OURS.pem)
    assert unfit(want("ams"), facts) == ()


def test_a_certificate_that_is_damaged_is_nobody_s_and_is_written_anew() -> None:
    host = want("ams")
    for damaged in (b"", b"-----BEGIN CERTIFICATE-----\n\0\n"):
        assert unfit(host, replace(done(host), authority=damaged)) == ()


def test_a_look_brings_the_authority_of_the_host() -> None:
    facts = parse_facts("authority YWJj\nend\n")
    assert facts is not None
    assert facts.authority == b"abc"
    assert facts.units == dict[str, UnitState]()


class Disk:
    """A host that gives one fixed answer to any question about Flightmode's files."""

    def __init__(self, said: str) -> None:
        self._said = said

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        assert "/var/lib/flightmode" in command or "/etc/flightmode" in command
        return RemoteCommandResult(0, self._said, "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError("nothing is changed")

    async def close(self) -> None:
        """There is no connection to close."""


@pytest.mark.parametrize(("client_urls", "refused"), [(("https://10.0.0.2:2379",), True), ((), False)])
async def test_an_emptied_machine_is_not_brought_back_as_the_member_that_it_was(
    client_urls: tuple[str, ...], refused: bool
) -> None:
    """Its etcd would restart forever.

    A member that never started has no client URL, and passes.
    """
    here = ClusterDir(CONFIG, Path("/x/flightmode.toml"))
    known = [EtcdMember(2, "fra", ("https://10.0.0.2:2380",), client_urls, learner=False)]
    await check_etcd_data_present(here, known, {"fra": Disk(""), "ams": Disk("empty\n")})
    if not refused:
        await check_etcd_data_present(here, known, {"fra": Disk("empty\n")})
        return
    with pytest.raises(HostUnfit, match="fra was a member of etcd, but has no etcd data") as caught:
        await check_etcd_data_present(here, known, {"fra": Disk("empty\n")})
    assert caught.value.hint_text == "flightmode node replace fra --config /x/flightmode.toml"


async def test_a_node_is_not_adopted_by_another_init() -> None:
    """The inspection would install another release of Flightmode on that node."""
    await refuse_existing_node("db1", Disk(""))
    with pytest.raises(NotAdoptable, match="db1 already belongs to a Flightmode cluster"):
        await refuse_existing_node("db1", Disk("node\n"))
