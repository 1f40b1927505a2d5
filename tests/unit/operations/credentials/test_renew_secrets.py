"""`flightmode secrets renew`: everything changes, and no machine locks another out meanwhile."""

import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.cli.commands import secrets as command
from flightmode.errors import HostUnreachable, OldSecretWorks, PasswordChangeOpen, RequestWrong
from flightmode.model.app import cache
from flightmode.operations.credentials.renew_secrets import SecretRenewal, UnrenewedSecret
from flightmode.operations.credentials.renewal_record import load_record
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.local.unfinished_node_replacements import (
    list_left_secrets_records,
    record_left_secrets,
    require_nothing_pending,
)
from flightmode.pki import write_private
from flightmode.pki.password_change_log import CHANGES, is_renewal_open
from flightmode.provision.credentials.secret_catalog import RENEWAL_RECORD, find_secret
from flightmode.provision.desired.desired_state import AGENT, ETCD, STEWARD
from tests.unit.commands import flightmode
from tests.unit.operations.credentials.full_directory import make_full_directory
from tests.unit.operations.credentials.renewal_world import RenewalWorld
from tests.unit.operations.fake_cluster import Cut

Start = Callable[..., tuple[Path, RenewalWorld]]


@pytest.fixture
def start(tmp_path: Path) -> Start:
    def start(more: str = "") -> tuple[Path, RenewalWorld]:
        toml, world = make_full_directory(tmp_path / "cluster", more), RenewalWorld()
        world.install(load_cluster_dir(toml))
        return toml, world

    return start


async def renew(toml: Path, world: RenewalWorld, *, finish: bool = False) -> list[UnrenewedSecret]:
    return await SecretRenewal(load_cluster_dir(toml), world, 1.0, ignore_progress, clients_are_ready=finish).run()


def read_all(toml: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in toml.parent.rglob("*") if path.is_file()}


def list_own_secrets(toml: Path, world: RenewalWorld) -> set[bytes]:
    """Return our secrets, our private keys, the CAs' certificates, and the cache's passwords."""
    found = {
        content.strip()
        for path, content in read_all(toml).items()
        if path.suffix in (".key", ".crt") or ((kind := find_secret(path.name)) and not kind.by_hand)
    }
    settings = json.loads(world.written["ams"]["/etc/flightmode/cache/settings.json"])
    return found | {password.encode() for _, password in settings["passwords"]}


def assert_all_gone(old: set[bytes], toml: Path, world: RenewalWorld) -> None:
    on_machines = (each for files in world.written.values() for each in files.values())
    everything = b"".join((*read_all(toml).values(), *on_machines))
    assert [each for each in old if each in everything] == []


@pytest.mark.slow
async def test_no_old_secret_is_left_in_the_directory_or_on_a_machine(start: Start) -> None:
    toml, world = start()
    old = list_own_secrets(toml, world)
    record_left_secrets(toml, "earlier")
    world.when = lambda _: record_left_secrets(toml, "meanwhile") if load_record(toml.parent) else None
    assert await renew(toml, world) == []
    assert_all_gone(old, toml, world)
    assert [each.stem for each in list_left_secrets_records(toml)] == ["meanwhile"]
    assert world.switchovers == 1
    assert [ETCD in each for each in world.passes] == [True, False, True, False]
    assert not any(cache.PROXY in units for units in world.passes)
    assert world.passes[-1] == {AGENT, STEWARD}, "for the passphrase"
    assert world.told[-1] == "finish"
    tried = {(each["host"], each["protocol"]) for each in world.probes}
    assert len(tried) == 9, "every protocol on every node"
    with_token = {each["host"] for each in world.probes if "Bearer" in each["request"]}
    assert len(with_token) == 3, "an older witness keeps the old token"


@pytest.mark.slow
async def test_it_continues_after_an_interruption_in_each_step(start: Start) -> None:
    toml, world = start()
    old, events = list_own_secrets(toml, world), Counter[int]()

    def cut(_: str) -> None:
        record = load_record(toml.parent)
        assert record is not None
        events[len(record.done)] += 1
        if events[len(record.done)] == 2:
            raise Cut

    world.when, cuts = cut, 0
    while True:
        try:
            assert await renew(toml, world) == []
            break
        except Cut:
            cuts += 1
    assert cuts >= 4
    assert_all_gone(old, toml, world)


@pytest.mark.slow
def test_clients_that_we_do_not_run_keep_their_passwords_until_the_operator_says_so(
    start: Start, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def do_nothing(*_: object, **__: object) -> None: ...

    toml, world = start("[app]\n[uploads]\n")
    monkeypatch.setattr(command, "NETWORK", world)
    monkeypatch.setattr(command, "require_no_flight", do_nothing)
    monkeypatch.setattr("flightmode.parts.drills.operations.hold_off_drills.send_hold", lambda *_: None)
    old, password = list_own_secrets(toml, world), world.read_secret("web", "app")
    ran = flightmode(capsys, "secrets", "renew", "--config", toml)
    assert (ran.status, "secrets renew --finish" in ran.out) == (3, True)
    assert password in world.read_secret("web", "app.both")
    ran = flightmode(capsys, "secrets", "renew", "--finish", "--config", toml)
    assert (ran.status, "are new" in ran.out, "renew again" in ran.out) == (0, False, True)
    assert_all_gone(old, toml, world)


@pytest.mark.slow
async def test_a_failure_of_the_backups_or_of_the_check_is_no_success(start: Start) -> None:
    toml, world = start()
    old, passphrase = list_own_secrets(toml, world), world.read_secret("ams", "backup-passphrase")
    world.worker_fails = "prepare"
    record_left_secrets(toml, "earlier")
    (left,) = await renew(toml, world)
    assert list_left_secrets_records(toml), "the old disk still has the backups' passphrase"
    assert "did not answer" in left.text
    assert (toml.parent / "secrets" / "backup-passphrase").read_text().strip() == passphrase
    world.worker_fails, refusing = "", world.answers["cache"]
    world.answers["cache"] = ("+OK", "+OK")
    with pytest.raises(OldSecretWorks, match="cache's server on fra still accepts the old"):
        await renew(toml, world)
    world.answers["cache"] = refusing
    assert await renew(toml, world) == []
    assert_all_gone(old, toml, world)


async def test_nothing_changes_unless_the_whole_cluster_is_ready(start: Start) -> None:
    toml, world = start()
    before, world.away = read_all(toml), {"web"}
    with pytest.raises(HostUnreachable):
        await renew(toml, world)
    world.away, world.alive = set(), {"ams", "wit"}
    with pytest.raises(RequestWrong, match="not healthy"):
        await renew(toml, world)
    assert read_all(toml) == before
    world.alive.add("fra")
    write_private(toml.parent / "secrets/app.both", f"old\n{world.read_secret('ams', 'app')}\n")
    with pytest.raises(PasswordChangeOpen):
        await renew(toml, world)
    assert not (toml.parent / RENEWAL_RECORD).exists()


@pytest.mark.slow
def test_the_plan_changes_nothing_and_says_what_is_left_to_the_operator(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    toml = make_full_directory(tmp_path / "cluster", "[app]\n[uploads]\n")
    before = read_all(toml)
    ran = flightmode(capsys, "secrets", "renew", "--plan", "--config", toml)
    assert (ran.status, read_all(toml)) == (0, before)
    for words in ("new passphrase", "SSH key", "backup storage", "alert addresses", "--finish"):
        assert words in " ".join(ran.out.split())
    assert "DNS" not in ran.out
    assert "refuse the old passwords" not in ran.out


@pytest.mark.slow
async def test_the_nodes_know_of_the_renewal_while_their_heartbeat_keys_differ(start: Start, tmp_path: Path) -> None:
    def is_open(changes: str) -> bool:
        write_private(tmp_path / CHANGES, changes)
        return is_renewal_open(tmp_path)

    toml, world = start()
    await renew(toml, world)
    assert [is_open(changes) for keys, changes in world.heartbeats if keys > 1] == [True, True]
    _, after_restarts = world.heartbeats[3 * 4 - 1]
    assert (is_open(after_restarts), is_open(world.heartbeats[-1][1])) == (True, False)


@pytest.mark.slow
async def test_other_commands_name_the_renewal_that_was_cut(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    toml, world = start()
    monkeypatch.setattr(world, "roll_out", AsyncMock(side_effect=Cut))
    with pytest.raises(Cut):
        await renew(toml, world)
    with pytest.raises(RequestWrong) as refused:
        require_nothing_pending(load_cluster_dir(toml))
    assert refused.value.hint_text.startswith("flightmode secrets renew")
