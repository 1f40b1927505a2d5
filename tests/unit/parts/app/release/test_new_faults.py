"""Tests that a definite finding stops a later deploy, unless the running release has it too."""

from contextlib import suppress

import pytest

from flightmode.errors import ReleaseMisconfigured
from flightmode.parts.app.release.archive import PackedRelease
from tests.unit.parts.app.deploy.two_machines import Host, Killed, Site

Facts = dict[str, object]
NO_STYLESHEET = "/static/site.css answers 404"
NO_SCRIPT = "/static/site.js answers with an HTML page"


def uploads(*, is_used: bool, is_writable: bool = False) -> Facts:
    return {"folders": [{"setting": "MEDIA_ROOT", "path": "media", "is_writable": is_writable, "is_used": is_used}]}


def committed_key(setting: str) -> Facts:
    return {"keys": [{"setting": setting, "digests": ["1"], "flaw": "committed", "is_used": True}]}


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("running", "new", "finding"),
    [
        ({}, {"is_debug": True}, "DEBUG is on"),
        ({}, {"refused_domains": ["shop.example.org"]}, "refuses shop.example.org"),
        ({}, {"websocket_lack": "library"}, "WebSocket routes"),
        ({}, {"databases": [{"setting": "DB", "kind": "sqlite", "outcome": "other", "is_main": True}]}, "uses SQLite"),
        ({}, {"queues": [{"library": "celery", "command": "celery worker", "is_used": True}]}, "tasks for celery"),
        ({"is_debug": True}, {"is_debug": True, "has_known_fallback": True}, "SECRET_KEY_FALLBACKS"),
        (committed_key("PEPPER"), committed_key("SECRET_KEY"), "SECRET_KEY is in git"),
        ({"missing": ["ONE"]}, {"missing": ["ONE", "TWO"]}, "without ONE, TWO"),
        (uploads(is_used=False), uploads(is_used=True), "MEDIA_ROOT is the read-only folder"),
        ({}, uploads(is_used=True, is_writable=True), "MEDIA_ROOT is on each machine's own disk"),
        ({"load_error": "it took more than 30 s"}, {"is_debug": True}, "DEBUG is on"),
    ],
)
async def test_a_new_finding_stops_a_deploy_before_its_migration(
    site: Site, running: Facts, new: Facts, finding: str
) -> None:
    site.facts_of = {"a": running, "b": new}
    with pytest.raises(ReleaseMisconfigured, match=f"(?s){finding}.*--despite-findings"):
        await site.deploy("b")
    assert (site.story, site.releases) == ("build ams, build fra", ["a", "a"])
    await site.deploys().deploy_commit(PackedRelease("b", "b", "", b"source"), despite_findings=True)
    assert site.releases == ["b", "b"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("running", "new"),
    [
        ({"is_debug": True}, {"is_debug": True}),
        ({"missing": ["ONE", "TWO"]}, {"missing": ["TWO"]}),
        (committed_key("SECRET_KEY"), {**committed_key("SECRET_KEY"), "is_image": True}),
        ({}, uploads(is_used=False)),
        (uploads(is_used=True, is_writable=True), uploads(is_used=True, is_writable=True)),
    ],
)
async def test_a_finding_that_is_known_or_not_definite_only_warns(site: Site, running: Facts, new: Facts) -> None:
    site.facts_of = {"a": running, "b": new}
    assert (len((await site.deploy("b")).warnings), site.releases) == (1, ["b", "b"])


@pytest.mark.slow
async def test_an_unused_file_field_is_accepted_once_and_hides_no_new_one(site: Site) -> None:
    def fields(*users: str) -> Facts:
        return {
            "folders": [{"setting": "MEDIA_ROOT", "path": "m", "is_writable": True, "is_used": True, "users": users}]
        }

    site.facts_of = {"b": fields("blog.Post.cover"), "c": fields("blog.Post.cover")}
    site.facts_of["d"] = fields("blog.Post.cover", "shop.Photo.file")
    await site.deploys().deploy_commit(PackedRelease("b", "b", "", b"source"), despite_findings=True)
    await site.deploy("c")
    with pytest.raises(ReleaseMisconfigured, match=r"shop\.Photo\.file"):
        await site.deploy("d")


@pytest.mark.slow
async def test_uploads_on_a_disk_stop_no_rollback(site: Site) -> None:
    site.facts_of = {"a": uploads(is_used=True, is_writable=True), "b": {}}
    await site.deploy("b")
    await site.deploys().rollback()
    assert site.releases == ["a", "a"]


async def test_a_sites_first_tasks_name_the_order_that_works(site: Site) -> None:
    """`provision` can't start a worker whose code the running release lacks."""
    site.facts_of = {"b": {"queues": [{"library": "celery", "command": "celery worker", "is_used": True}]}}
    with pytest.raises(ReleaseMisconfigured, match="first deploy with --despite-findings, and then add it"):
        await site.deploy("b")


async def test_a_newly_missing_file_is_taken_back_before_customers_get_it(site: Site) -> None:
    site.unserved = {"a": [NO_SCRIPT], "b": [NO_SCRIPT, NO_STYLESHEET]}
    with pytest.raises(ReleaseMisconfigured, match=r"(?s)site\.css answers 404.*ams has a\..*--despite-findings"):
        await site.deploy("b")
    assert site.story.endswith("drain ams, b ams, a ams, undrain ams")
    assert (site.releases, site.history, site.drained) == (["a", "a"], ["a"], set())


@pytest.mark.slow
async def test_a_file_that_the_running_release_lacks_too_only_warns(site: Site) -> None:
    site.unserved = {"a": ["/site.css?v=1 answers 404", NO_SCRIPT], "b": ["/site.css?v=2 answers 403"]}
    assert (len((await site.deploy("b")).warnings), site.releases) == (1, ["b", "b"])


@pytest.mark.slow
async def test_a_deploy_that_is_killed_after_a_switch_does_not_forget_the_missing_file(site: Site) -> None:
    site.unserved = {"b": [NO_STYLESHEET]}
    with pytest.raises(ReleaseMisconfigured):
        await site.deploy("b")
    for lives in range(1, 12):
        site.lives = lives
        with suppress(Killed, BaseExceptionGroup, ReleaseMisconfigured):
            await site.deploy("b")
        site.lives = -1
        with pytest.raises(ReleaseMisconfigured):
            await site.deploy("b")
        assert "b fra" not in site.story
        assert site.releases == ["a", "a"]


@pytest.mark.slow
async def test_no_finding_stops_a_rollback(site: Site) -> None:
    await site.deploy("b")
    site.facts_of = {"a": {"is_debug": True}}
    site.unserved = {"a": [NO_STYLESHEET]}
    await site.deploys().rollback()
    assert site.releases == ["a", "a"]


async def test_no_finding_holds_up_a_site_that_has_lost_all_its_machines(site: Site) -> None:
    site.facts = {"is_debug": True}
    for name in site.hosts:
        site.hosts[name] = Host(name, site, record=site.hosts[name].record)
    await site.deploy("b")
    assert site.releases == ["b", "b"]
