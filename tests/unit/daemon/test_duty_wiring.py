"""The steward's daemon gives each node its duties, and each duty its settings."""

import asyncio
import ssl
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import CA_SECRET
from flightmode.daemon.api import expected_reporters
from flightmode.daemon.duties import alert_duties, backup_duties, database_duties
from flightmode.daemon.duties.service_proof_duty import list_required_services
from flightmode.errors import NoRoomForCopy
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.pki import CertificateAuthority, write_private
from flightmode.steward.duty import DutyPlacement
from flightmode.steward.website_probe import MonitoredPage
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, OwnerFlight
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.daemon.duties.alert_duties_setup import JO, PLACES
from tests.unit.daemon.duty_wiring_setup import ENTRY, duties
from tests.unit.operations.people_setup import TOML
from tests.wait import until


@pytest.mark.parametrize("node", ["ams", "wit"])
def test_each_duty_runs_where_it_is_needed_and_the_urgent_ones_without_etcd(node: str, tmp_path: Path) -> None:
    found = {name: (each.where, each.alone is not None) for name, each in duties(node, tmp_path).items()}
    everywhere = {
        "alerts": (DutyPlacement.ANYWHERE, True),
        "heartbeat": (DutyPlacement.ANYWHERE, True),
        "websites": (DutyPlacement.EVERYWHERE, True),
        "proofs": (DutyPlacement.EVERYWHERE, False),
        "files": (DutyPlacement.EVERYWHERE, False),
    }
    with_database = {
        "first-aid": (DutyPlacement.EVERYWHERE, True),
        "statement-costs": (DutyPlacement.EVERYWHERE, True),
        "staging": (DutyPlacement.EVERYWHERE, True),
        "limits": (DutyPlacement.LEADER, False),
    }
    with_database |= dict.fromkeys(("origins", "reindex", "vacuum", "import-memory"), (DutyPlacement.LEADER, False))
    wanted = everywhere | (with_database if node == "ams" else {})
    assert {name: found[name] for name in found.keys() & (everywhere | with_database)} == wanted


@pytest.mark.slow
async def test_first_aid_gets_its_setting_and_reads_the_flight(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database_duties, "FirstAidDuty", made := Mock())
    store, flight = MemoryStore(MemoryCluster()), OwnerFlight(1.0, 2.0, "operator")
    await store.commit((), (Put(keys.duty_request("shop", FLIGHT_REQUEST), codec.dump(flight)),))
    duties("ams", tmp_path, store)
    _, setting, _, means = made.call_args.args
    assert (setting, await means.flight()) == ("never", flight)


def test_a_website_is_asked_for_as_its_settings_say(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alert_duties, "WebsiteMonitor", made := Mock())
    duties("wit", tmp_path)
    assert made.call_args.args[0] == {"shop": MonitoredPage("https://shop.example/", 300, "Basket")}


def test_the_alerts_ignore_a_stranger_and_the_heartbeat_depends_on_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(alert_duties, "AlertsDuty", made := Mock())
    found, alerting = duties("wit", tmp_path), made.return_value
    assert (alerting.is_valid_ack("Jo", 1.0), alerting.is_valid_ack("deputy.bo", 1.0)) == (True, False)
    alerting.is_sending.return_value = False
    assert not found["heartbeat"].fit()


@pytest.mark.slow
def test_only_two_duties_leave_something_to_stop(tmp_path: Path) -> None:
    assert [name for name, each in duties("ams", tmp_path).items() if each.close] == ["staging", "statement-costs"]


@pytest.mark.slow
def test_with_an_entry_every_node_probes_and_a_database_node_writes_dns(tmp_path: Path) -> None:
    found = duties("ams", tmp_path, more=ENTRY.format(port=443))
    assert (found["entry-probes"].where, found["dns"].where) == (
        DutyPlacement.EVERYWHERE,
        DutyPlacement.ANYWHERE,
    )
    of_witness = duties("wit", tmp_path, more=ENTRY.format(port=443)).keys()
    assert of_witness - duties("wit", tmp_path).keys() == {"entry-probes"}


@pytest.mark.parametrize("has_roots", [True, False])
async def test_the_probes_trust_a_private_authority_only_with_its_roots(has_roots: bool, tmp_path: Path) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        writer.close()

    authority, tls = CertificateAuthority.create("private"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_peer("site", ("shop.example",)).save(tmp_path / "site", "site")
    tls.load_cert_chain(tmp_path / "site" / "site.crt", tmp_path / "site" / "site.key")
    if has_roots:
        (tmp_path / "secrets").mkdir(mode=0o700)
        write_private(tmp_path / "secrets" / CA_SECRET, authority.pem)
    store = MemoryStore(MemoryCluster())
    async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=tls) as server:
        entry = ENTRY.format(port=server.sockets[0].getsockname()[1])
        run = duties("wit", tmp_path, store, entry)["entry-probes"].alone
        assert run is not None
        probing = asyncio.ensure_future(run())

        async def looks() -> list[tuple[bool, bool]]:
            probes = (await EntryRecords(store, "shop").read()).probes
            found = (look for each in probes for look in each.looks)
            return [(each.is_healthy, "certificate" in each.evidence) for each in found]

        try:
            await until(looks, equals=[(has_roots, not has_roots)])
        finally:
            probing.cancel()
            await asyncio.wait([probing])


@pytest.mark.parametrize(
    ("more", "needs"),
    [
        ("", {}),
        ('[backup]\nkind = "directory"\npath = "/b"\n', {"ams": "storage", "fra": "storage"}),
        (JO, dict.fromkeys(("ams", "fra", "wit"), "jo")),
        (ENTRY.format(port=443), dict.fromkeys(("ams", "fra"), "provider")),
    ],
)
def test_the_api_expects_proofs_of_the_nodes_that_have_needs(more: str, needs: dict[str, str], tmp_path: Path) -> None:
    config = parse_config(TOML + PLACES + more, base=tmp_path)
    found = ((node, list_required_services(config, node, lambda: 0.0)) for node in config.nodes)
    assert {node: x.words.split()[-1] for node, its in found for x in its} == needs
    assert expected_reporters(config).provers == tuple(needs)


@pytest.mark.slow
def test_a_second_storage_gets_its_duties_and_a_missing_key_does_not_stop_the_first(tmp_path: Path) -> None:
    more = '[backup]\nkind = "directory"\n[backup.second]\nkind = "s3"\nbucket = "other"\nendpoint = "s3.example"\n'
    (tmp_path / "secrets").mkdir(mode=0o700)
    write_private(tmp_path / "secrets" / "backup-passphrase", "open\n")
    wanted = {"archive", "second-storage", "second-history"}
    assert duties("ams", tmp_path, more=more).keys() & wanted == wanted - {"second-history"}
    for name in ("backup-second-key-id", "backup-second-key"):
        write_private(tmp_path / "secrets" / name, "sesame\n")
    assert duties("ams", tmp_path, more=more).keys() >= wanted


def test_a_rehearsal_refuses_a_copy_that_would_raise_the_disks_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_duties, "RehearsalDuty", made := Mock())
    monkeypatch.setattr(backup_duties, "archive_config", Mock())
    monkeypatch.setattr("shutil.disk_usage", lambda _: Mock(free=300, total=1000))
    backup_duties.build_rehearsal_duty(parse_config(TOML + PLACES, base=tmp_path), "fra", MemoryStore(MemoryCluster()))
    scratch = made.call_args.args[1]
    scratch.check_free_space(170)
    with pytest.raises(NoRoomForCopy):
        scratch.check_free_space(200)
