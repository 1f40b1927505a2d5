"""The order in which the nodes get and lose a key for orders."""

import shutil
from pathlib import Path

import pytest

from flightmode.errors import FileMissing
from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys, parse_order_keys
from flightmode.operations.init import reissue_certificates
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.rollout.signing_key_rotation import OrderKeyChange
from flightmode.pki import write_private
from flightmode.pki.password_change_log import CHANGES
from flightmode.pki.signing_keys import read_or_create_order_keys, read_order_keys
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.operations.credentials.full_directory import make_full_directory
from tests.unit.operations.fake_cluster import World

PATH = f"/etc/flightmode/secrets/{ORDER_KEY}"


@pytest.fixture
def toml(tmp_path: Path) -> Path:
    return make_full_directory(tmp_path / "cluster", "")


def list_installed(world: World) -> list[OrderKeys]:
    files = (world.written.get(name, {}).get(PATH, b"") for name in ("ams", "fra"))
    return [parse_order_keys(each.decode()) for each in files]


@pytest.mark.slow
def test_copies_of_a_directory_without_a_key_create_the_same_one(toml: Path) -> None:
    home = toml.parent
    config = load_cluster_dir(toml).config
    for path in home.rglob(ORDER_KEY):
        path.unlink()
    with pytest.raises(FileMissing, match=ORDER_KEY):
        read_order_keys(home / "secrets")
    copy = shutil.copytree(home, home.with_name("copy"))
    reissue_certificates(home)
    installed = load_host_bundle(config, toml, "ams").files[f"secrets/{ORDER_KEY}"]
    assert parse_order_keys(installed.decode()) == read_or_create_order_keys(copy)
    assert f"secrets/{ORDER_KEY}" not in load_host_bundle(config, toml, "wit").files


@pytest.mark.slow
def test_a_created_key_leaves_the_signing_of_stored_records_to_the_upgrade_to_0_3_0(toml: Path) -> None:
    path = toml.parent / "secrets" / ORDER_KEY
    path.unlink()
    (key,) = read_or_create_order_keys(toml.parent).keys
    assert path.read_text().split() == [key, "accept-unsigned"]


@pytest.mark.slow
def test_the_word_accept_unsigned_in_a_saved_directory_is_no_key_and_reaches_no_node(toml: Path) -> None:
    write_private(toml.parent / "secrets" / ORDER_KEY, "key\naccept-unsigned\n")
    assert read_order_keys(toml.parent / "secrets") == OrderKeys(("key",))
    assert load_host_bundle(load_cluster_dir(toml).config, toml, "ams").files[f"secrets/{ORDER_KEY}"] == b"key\n"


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
