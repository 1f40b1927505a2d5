"""The order in which the nodes get and lose a key for orders."""

import hashlib
import shutil
from pathlib import Path

import pytest

from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys, parse_order_keys
from flightmode.operations.init import reissue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.rollout.signing_key_rotation import OrderKeyChange
from flightmode.pki.password_change_log import CHANGES
from flightmode.pki.signing_keys import read_or_create_order_keys, read_order_keys
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.operations.credentials.full_directory import list_hosts, make_full_directory
from tests.unit.operations.fake_cluster import World

PATH = f"/etc/flightmode/secrets/{ORDER_KEY}"


@pytest.fixture
def toml(tmp_path: Path) -> Path:
    return make_full_directory(tmp_path / "cluster", "")


def list_installed(world: World) -> list[OrderKeys]:
    files = (world.written.get(name, {}).get(PATH, b"") for name in ("ams", "fra"))
    return [parse_order_keys(each.decode()) for each in files]


async def test_an_older_cluster_refuses_unsigned_orders_only_after_signing(toml: Path) -> None:
    home, world, here = toml.parent, World(), load_cluster_dir(toml)
    assert not read_order_keys(home / "secrets").accepts_unsigned, "a new cluster never does"
    for path in home.rglob(ORDER_KEY):
        path.unlink()
    copy = shutil.copytree(home, home.with_name("copy"))
    reissue_certificates(home)
    first = parse_order_keys(load_host_bundle(here.config, toml, "ams").files[PATH[16:]].decode())
    assert first == read_or_create_order_keys(copy) == OrderKeys(first.keys, accepts_unsigned=True)
    assert PATH[16:] not in load_host_bundle(here.config, toml, "wit").files
    change = OrderKeyChange(here, ignore_progress, world.connect_to_hosts, world.sign_records_again)
    assert (await change.enforce_signatures(), await change.enforce_signatures()) == (2, 0)
    assert world.told[0] == "sign again"
    assert list_installed(world) == [OrderKeys(first.keys)] * 2


async def test_in_a_renewal_each_node_always_accepts_what_the_other_signs(toml: Path) -> None:
    world, old = World(), read_or_create_order_keys(toml.parent)
    world.written = {name: {PATH: old.render_file().encode()} for name in ("ams", "fra")}
    world.alive.add("web")
    seen: list[list[OrderKeys]] = []
    signed: list[list[OrderKeys]] = []
    world.when = lambda _: signed.append(list_installed(world))

    def look(_: object) -> None:
        seen.append(list_installed(world))

    await OrderKeyChange(load_cluster_dir(toml), look, world.connect_to_hosts, world.sign_records_again).renew_key()
    new = read_or_create_order_keys(toml.parent)
    assert seen
    assert all(ams.keys[0] in fra.keys and fra.keys[0] in ams.keys for ams, fra in seen)
    assert signed == [[OrderKeys((*new.keys, *old.keys))] * 2]
    assert list_installed(world) == [new] * 2 != [old] * 2
    changes = {PATH.replace(ORDER_KEY, CHANGES): (toml.parent / "secrets" / CHANGES).read_bytes()}
    for name in ("ams", "fra", "web"):
        assert changes.items() <= world.written[name].items(), "the renewal's last check needs it"


async def test_an_older_copy_of_the_directory_allows_and_signs_no_unsigned_order(
    toml: Path,
) -> None:
    world, here = World(), load_cluster_dir(toml)
    for path in toml.parent.rglob(ORDER_KEY):
        path.unlink()
    refusing = OrderKeys(read_or_create_order_keys(toml.parent).keys)
    digest = hashlib.sha256(refusing.render_file().encode()).hexdigest()
    world.facts = {"ams": f"held 600 root:root {digest} {PATH}\n"}
    hosts = list_hosts(here)[:2]
    async with world.connect_to_hosts(here, hosts) as remotes:
        plans = await plan_all_hosts(here.config, hosts, remotes, None)
    files = (x for plan in plans for step in plan.steps for x in step.files if x.path == PATH)
    assert [parse_order_keys(x.content.decode()).accepts_unsigned for x in files] == [False, True]
    await OrderKeyChange(here, ignore_progress, world.connect_to_hosts, world.sign_records_again).enforce_signatures()
    assert "sign again" not in world.told
    assert read_order_keys(toml.parent / "secrets") == refusing
