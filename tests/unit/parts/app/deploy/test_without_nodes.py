"""Tests `rollback` and `deploy` while the nodes or their etcd don't answer."""

import pytest

from flightmode import errors
from flightmode.operations.local.cluster_dir import ClusterDir
from tests.unit.parts.app.deploy.two_machines import Killed, Site

SILENCES = {
    "no node answers": {"nodes_answer": False},
    "etcd, which stores the drains": {"etcd_answers": False, "records_ago_s": 31.0},
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("cause", SILENCES)
async def test_a_deploy_changes_nothing_and_a_rollback_goes_on(site: Site, cause: str) -> None:
    await site.deploy("b")
    vars(site).update(SILENCES[cause])
    with pytest.raises(
        errors.NodeUnreachable, match=f"(?s)rollback.*{cause}", check=lambda error: error.changed_nothing
    ):
        await site.deploy("c")
    assert site.story == ""
    assert (await site.deploys().rollback()).release == "a"
    assert (site.story, site.history) == ("a ams, a fra", ["a"])
    assert site.cautions.count(f"send requests. Cause: {cause}") == 1
    assert site.cautions.count("there is a gap") == 2
    assert "still be drained" not in site.cautions


@pytest.mark.slow
async def test_a_rollback_goes_on_if_etcd_has_only_just_failed(site: Site) -> None:
    await site.deploy("b")
    site.etcd_answers = False
    await site.deploys().rollback()
    assert site.story == "a ams, a fra"
    assert "`flightmode undrain ams`" in site.cautions, "etcd may have recorded the drain"


@pytest.mark.slow
@pytest.mark.parametrize(("event", "left"), [("drain ams", {"ams"}), ("a ams", {"ams"}), ("undrain ams", set())])
async def test_the_next_deploy_ends_a_drain_that_a_rollback_could_not_end(
    site: Site, event: str, left: set[str]
) -> None:
    await site.deploy("b")
    site.nodes_fail_after = event
    await site.deploys().rollback()
    assert (site.releases, site.drained) == (["a", "a"], left)
    assert ("`flightmode undrain ams`" in site.cautions) == bool(left)
    site.nodes_answer, site.nodes_fail_after = True, ""
    await site.deploy("a")
    assert site.drained == set()


@pytest.mark.slow
async def test_a_rollback_without_nodes_takes_an_interrupted_deploy_back(site: Site) -> None:
    site.lives = 9
    with pytest.raises(Killed):
        await site.deploy("b")
    site.nodes_answer = False
    await site.deploys().rollback()
    assert site.story == "a ams"
    assert "`flightmode undrain ams`" in site.cautions


async def test_a_rollback_needs_no_certificate(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def tls(*_: object) -> None:
        raise errors.FileMissing("client.key does not exist")

    await site.deploy("b")
    monkeypatch.setattr(ClusterDir, "find_operator_cert", tls)
    site.hosts["fra"].is_off = True
    with pytest.raises(errors.MachineLeftOut, match="a runs on ams"):
        await site.deploys("fra").rollback()
    assert "Cause: client.key does not exist" in site.cautions
    assert site.cautions.count("fra can't be drained") == 1


async def test_a_rollback_still_stops_if_nodes_that_answer_show_no_drain(site: Site) -> None:
    await site.deploy("b")
    site.deaf = "ams"
    with pytest.raises(errors.DeployUnfinished, match="ams may still get requests"):
        await site.deploys().rollback()
