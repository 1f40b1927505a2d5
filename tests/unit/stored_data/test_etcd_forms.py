"""Signed, encrypted and short records that an earlier commit has put into etcd are read whole."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.pki.signing_keys import read_order_keys
from flightmode.store import keys
from flightmode.store.port import Put
from flightmode.store.short_form_store import ShortFormStore
from flightmode.store.signed_store import VOID, SignedStore
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.stored_data.compare import STORED, list_lost_fields, read_json


async def fill_store(path: Path) -> tuple[MemoryStore, dict[str, Any]]:
    """Return a store with the fixture's keys, and the records that they were made from."""
    fixture = read_json(path)
    store = MemoryStore(MemoryCluster())
    for entry in fixture["stored"]:
        await store.commit((), (Put(entry["key"], entry["value"].encode()),))
    return store, fixture["written"]


async def open_signed_store(commit: str, secrets: Path) -> tuple[SignedStore, dict[str, Any]]:
    shutil.copy(STORED / commit / "order-key", secrets)
    (secrets / "order-key").chmod(0o600)
    store, written = await fill_store(STORED / commit / "signed-orders.json")
    return SignedStore(store, "shop", lambda: read_order_keys(secrets)), written


async def test_signed_orders_and_an_encrypted_certificate_are_accepted(tmp_path: Path) -> None:
    signed, written = await open_signed_store("d6a1781c", tmp_path)
    entries = (await signed.read("/")).entries
    assert {key: json.loads(entry.value) for key, entry in entries.items()} == written
    assert written[keys.entry_record("shop", "certificate")]["pem"] == "the pem"

    (tmp_path / "order-key").write_text("another-key\n")
    assert {entry.value for entry in (await signed.read("/")).entries.values()} == {VOID}


async def test_the_records_of_the_releases_are_read_with_their_private_fields(tmp_path: Path) -> None:
    signed, written = await open_signed_store("9b1a65225", tmp_path)
    records = ReleaseRecords(signed, "shop")
    assert not list_lost_fields(written[keys.releases_record("shop")], (await records.read()).value)
    assert not list_lost_fields(written[keys.releases_progress("shop")], await records.read_progress())


@pytest.mark.parametrize(
    "key", [keys.member("shop", "ams"), keys.restorable_wal("shop"), keys.duty_report("shop", "archive")]
)
async def test_a_short_record_gets_its_ancestors_back(key: str) -> None:
    store, written = await fill_store(STORED / "d8406436/short-form.json")
    assert keys.find_ancestors_key(key) in (await store.read("/")).entries
    entry = (await ShortFormStore(store.read, store.commit).read(key)).entries[key]
    assert json.loads(entry.value) == written[key]
