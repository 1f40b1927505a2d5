"""`upgrade --plan` prints the changelog's notes that may apply to the cluster."""

import json
import re
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

import flightmode
from flightmode.cli.commands import upgrade as command
from flightmode.cli.output import err
from flightmode.config import parse_config
from flightmode.model.hosts.host_process_releases import HostProcess
from flightmode.model.hosts.release_order import OLDEST_VERSION, is_older
from flightmode.operations.upgrade_notes import CONDITIONS, load_notes, select_notes
from flightmode.provision.facts.probe_process_releases import HostProcesses
from tests.unit.provision.plan_setup import CONFIG, TEXT

NEW = "0.4.0.dev202701090000+g12345678-ab"
ENTRY = '[entry]\ndomains = ["shop.example.com"]\naddresses.web = ["203.0.113.1"]\ncertificate = "own"\n'
SHARED_CACHE = '[cache]\nmemory_mb = 64\n[app]\ncommand = "serve"\nenvironment.REDIS_URL = "{cache.url}"\n'
OF_A_SHORT_FILE = {"", "no_backups"} | {
    f"no_{key}_key" for key in ("first_aid", "public_status", "token", "tune", "wait_in_solo")
}


def test_the_notes_are_the_rows_of_the_changelog() -> None:
    text = (Path(flightmode.__file__).parents[1] / "CHANGELOG.md").read_text()
    rows, version, heading = [], "", ""
    for line in re.sub(r"\[([^][]*)\]\([^)]*\)", r"\1", text).replace("**", "").splitlines():
        if line.startswith("## "):
            version = line.split()[1]
        elif line.startswith("### "):
            heading = line
        elif heading == "### Before you upgrade" and re.match(r"\| (?!if you have)", line):
            rows.append((version, *line.strip("| ").split(" | ")))
    assert rows == [(each.version, each.if_you_have, each.change, each.action) for each in load_notes()]
    assert {each.only_with for each in load_notes()} == CONDITIONS.keys()


@pytest.mark.parametrize(
    ("releases", "versions"),
    [
        (["0.10.0-ab"], set()),
        (["0.4.0.dev202701081306+gce759504-ab"], {"0.4.0"}),
        (["0.3.0-ab"], {"0.4.0"}),
        (["0.4.0-ab"], set()),
        (["0.4.0-ab", "0.3.0-ab"], {"0.4.0"}),
        *(([name], {"0.4.0"}) for name in ("0.4.0.dev0+unknown-ab", "mine", "")),
    ],
)
def test_the_oldest_release_decides_and_an_unknown_one_gets_all(releases: list[str], versions: set[str]) -> None:
    assert {each.version for each in select_notes(CONFIG, releases)} == versions


def test_a_release_that_was_built_without_its_tag_counts_as_that_release() -> None:
    page = (Path(flightmode.__file__).parents[1] / "contributing/releasing.md").read_text()
    rows = re.findall(r"(?m)`(\S+\.dev\S+)` \| the release (\S+) \|$", page)
    supported = [(untagged, version) for untagged, version in rows if not is_older(version, OLDEST_VERSION)]
    assert supported
    for untagged, version in supported:
        assert not is_older(f"{untagged}-ab", version)


@pytest.mark.parametrize(
    ("more", "changed"),
    [
        ("[cache]\nmemory_mb = 64", {"cache"}),
        (f'{ENTRY}[app]\ncommand = "serve"', {"entry", "no_overload_protection_key", "no_rollback_key", "app"}),
        (f"{ENTRY}overload_protection = false", {"entry"}),
        ("[api]\ntoken = true\npublic_status = true", {"no_token_key", "no_public_status_key"}),
        ("[witness]\nwait_in_solo = false\n[postgres]\ntune = false", {"no_wait_in_solo_key", "no_tune_key"}),
        ('[backup]\nrequired = false\n[alerts]\nfirst_aid = "never"', {"no_backups", "no_first_aid_key"}),
        (f'{SHARED_CACHE}[app.workers]\nmail = "send"', {"app", "cache", "shared_cache_database", "workers"}),
        (SHARED_CACHE.replace("[app]", 'eviction = "allkeys-lru"\n[app]'), {"app", "cache"}),
    ],
)
def test_the_toml_rules_notes_in_and_out(more: str, changed: set[str]) -> None:
    found = {each.only_with for each in select_notes(parse_config(TEXT + more), [""])}
    assert found == OF_A_SHORT_FILE ^ changed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "oldest"),
    [
        (HostProcesses(NEW), []),
        (HostProcesses("0.3.0-ab"), ["0.3.0"]),
        (HostProcesses(NEW, (HostProcess("unit", "proxy", "0.3.0-ab"),)), ["0.3.0"]),
        (HostProcesses(NEW, unknown=frozenset({"unit"})), [""]),
    ],
)
def test_the_plan_prints_them_beside_its_json(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    host: HostProcesses,
    oldest: list[str],
) -> None:
    rolling = Mock(find_healthy_primary=AsyncMock(), plan_machines=AsyncMock(return_value=[]))
    monkeypatch.setattr(command, "prepare_release_upgrade", AsyncMock(return_value=(rolling, NEW)))
    monkeypatch.setattr(command, "require_supported_release", AsyncMock())
    monkeypatch.setattr(command, "read_all_releases", AsyncMock(return_value={"web": host}))
    (toml := tmp_path / "flightmode.toml").write_text(TEXT)
    with err.capture() as said:
        command.upgrade(toml, plan=True, json=True)
    assert json.loads(capsys.readouterr().out).keys() <= {"web"}
    words = " ".join(said.get().split())
    printed = [each for each in load_notes() if f"{each.if_you_have}: {each.change}. To do: {each.action}." in words]
    assert printed == select_notes(CONFIG, oldest)
    assert ("Before you upgrade" in words) == bool(oldest)
