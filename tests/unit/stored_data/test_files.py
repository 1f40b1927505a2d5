"""The files that an earlier commit has left on a node, an application's machine or the operator's computer."""

import io
import json
import lzma
import shutil
import tarfile
from pathlib import Path

import pytest
from cryptography import x509

from flightmode.model.app.deploy_record import DeployDrain, DeployRecord
from flightmode.model.cluster.etcd_start import EtcdData
from flightmode.parts.app.machines.record_copies import RecordCopy, choose_record, load_copy
from flightmode.parts.app.release.archive import list_paths, read_image, read_plan
from flightmode.parts.history.recorder.reader import RecordReader
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter
from flightmode.pki.revocation import revoke_node_certificates, update_revocation_list
from flightmode.pki.revoked_serials import REVOKED, read_serials
from flightmode.store.etcd_local_member import LocalEtcdMember
from tests.stored_data.compare import STORED, list_lost_fields, read_json

KEYS = ("the-order-key",)
DEPLOYS = "/srv/app/deploys.json"


@pytest.mark.parametrize("is_written_to", [False, True])
def test_the_record_keeps_every_row(tmp_path: Path, is_written_to: bool) -> None:
    path = tmp_path / "record.sqlite"
    path.write_bytes(lzma.decompress((STORED / "34da8d0a/record.sqlite.xz").read_bytes()))
    written = read_json(STORED / "34da8d0a/record.json")
    from_s = written["spans"][0]["from_s"]
    to_s = from_s + 3600
    if is_written_to:
        writer = RecordWriter(path)
        writer.write(RecordBatch(), to_s)
        writer.close()
    reader = RecordReader(path, "ams", lambda: to_s)

    assert not list_lost_fields({"samples": written.pop("samples")}, reader.read_samples(from_s, to_s))
    assert not list_lost_fields(written, reader.read_record_page(from_s, to_s))
    (day,) = reader.read_uptime(from_s, to_s).days
    assert (day.served_s, day.hurt_s, day.stopped_s, day.maintenance_s, day.unknown_s) == (10, 10, 10, 10, 10)


def test_a_signed_deploy_record_is_trusted() -> None:
    copy = load_copy((STORED / "9b1a65225/deploys.json").read_text(), KEYS, DEPLOYS)
    drains = (DeployDrain("the machine", 6173.5),)
    digests = {"the digests": "the digests"}
    record = DeployRecord(9428, ("the history-0",), "the target", True, "the attempt", drains, digests)
    assert copy == RecordCopy(record, is_signed=True)


@pytest.mark.parametrize("commit", ["e7cd0cbe", "49d32193", "340ce633", "29227828"])
def test_an_unsigned_deploy_record_counts_if_a_node_has_it(commit: str) -> None:
    texts = read_json(STORED / commit / "records.json.xz")["DeployRecord"]
    text = next(text for text in texts if not json.loads(text).get("is_unconfirmed"))
    copy = load_copy(text, KEYS, DEPLOYS)
    chosen = choose_record(None, {"ams": copy}, {"ams": copy.record.good}, ["ams"]).record
    assert not copy.is_signed
    assert list_lost_fields(json.loads(text), chosen) <= {"is_unconfirmed", "confirmed"}


def test_an_unconfirmed_deploy_record_names_only_its_confirmed_release() -> None:
    texts = read_json(STORED / "29227828/records.json.xz")["DeployRecord"]
    copy = load_copy(next(text for text in texts if json.loads(text)["is_unconfirmed"]), KEYS, DEPLOYS)
    assert (copy.record.history, copy.is_in_dispute) == (("the confirmed",), True)


def read_first_file(archive: bytes) -> dict[str, object]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        file = tar.extractfile(tar.getmembers()[0])
        assert file is not None
        return json.load(file)


def test_an_archive_without_a_plan_is_source_code() -> None:
    archive = (STORED / "e7cd0cbe/release.tar.gz").read_bytes()
    assert (read_plan(archive), read_image(archive)) == (None, None)
    assert list_paths(archive) == ["requirements.txt", "shop.py"]


def test_an_archive_keeps_its_plan() -> None:
    archive = (STORED / "b36cd1d6a/release.tar.gz").read_bytes()
    assert not list_lost_fields(read_first_file(archive), read_plan(archive))
    assert list_paths(archive)[1:] == ["shop.py", "dist/app.js"]


def test_an_archive_keeps_its_image() -> None:
    archive = (STORED / "b36cd1d6a/image.tar.gz").read_bytes()
    assert not list_lost_fields(read_first_file(archive), read_image(archive))


def read_serial(path: Path) -> int:
    return x509.load_pem_x509_certificate(path.read_bytes()).serial_number


def test_a_revoked_certificate_stays_revoked(tmp_path: Path) -> None:
    home = shutil.copytree(STORED / "5ce4c5ec/cluster", tmp_path / "cluster")
    replaced = read_serial(STORED / "5ce4c5ec/replaced.crt")
    current = read_serial(home / "nodes/ams/tls/node.crt")
    assert read_serials(home / "secrets" / REVOKED) == {replaced}
    revocation_list = x509.load_der_x509_crl(update_revocation_list(home) or b"")
    assert [revoked.serial_number for revoked in revocation_list] == [replaced]

    revoke_node_certificates(home, "ams")
    assert read_serials(home / "secrets" / REVOKED) == {replaced, current}


@pytest.mark.parametrize(
    ("guard", "expected"),
    [("guard-served", EtcdData.FORGOT), ("guard-rejoining", EtcdData.FORGOT), ("no-guard", EtcdData.NONE)],
)
def test_the_guard_knows_that_a_member_without_data_has_had_some(
    tmp_path: Path, guard: str, expected: EtcdData
) -> None:
    argv = ["--name=ams", "--initial-advertise-peer-urls=", "--advertise-client-urls=", f"--data-dir={tmp_path}"]
    assert LocalEtcdMember(STORED / "adaea14d" / guard, argv).judge_data() is expected
