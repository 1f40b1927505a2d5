"""No error says that nothing was changed after a change of etcd's members, of certificates or of passwords."""

from contextlib import suppress
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.changes_made import note_change
from flightmode.cli.error_output import word_message
from flightmode.errors import HostUnfit, StoreUnknown
from flightmode.operations.clients import submit_and_await_request
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, submit_and_wait
from flightmode.operations.credentials.renew_certificates import issue_certificates
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.draft_directory import open_draft
from flightmode.pki import CertificateAuthority
from flightmode.pki.password_change_log import record_password_change
from flightmode.pki.revocation import revoke_node_certificates
from flightmode.store.etcd_members import EtcdMembers
from tests.unit.provision.plan_setup import CONFIG

REFUSAL = HostUnfit("ams is slow", changed_nothing=True)


@pytest.fixture
def cluster_dir(tmp_path: Path) -> ClusterDir:
    CertificateAuthority.create("main").save(tmp_path / "ca")
    (tmp_path / "secrets").mkdir(0o700)
    return ClusterDir(CONFIG, tmp_path / "flightmode.toml")


@pytest.mark.parametrize(("failure", "change"), [(None, "remove"), (StoreUnknown("silent"), "try to remove")])
async def test_a_removed_member_of_etcd_counts(failure: Exception | None, change: str) -> None:
    with suppress(StoreUnknown):
        await EtcdMembers(Mock(send_write=AsyncMock(side_effect=failure)), ()).remove(7)
    assert f"etcd: {change} a member" in word_message(REFUSAL)


def test_new_and_revoked_certificates_and_passwords_count(cluster_dir: ClusterDir) -> None:
    issue_certificates(cluster_dir)
    assert "issue new keys and certificates" in word_message(REFUSAL)
    revoke_node_certificates(cluster_dir.home, "ams")
    assert "revoke the earlier certificates of ams" in word_message(REFUSAL)
    record_password_change(cluster_dir.home / "secrets", "app")
    assert "begin a change of secrets (app)" in word_message(REFUSAL)


async def test_a_request_that_was_carried_out_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(submit_and_await_request, "_fetch_outcome", AsyncMock(return_value={"ok": True}))
    cluster = Mock(post=AsyncMock(return_value=Mock(body={"id": "1", "expires_wall_s": 0.0})))
    await submit_and_wait(cluster, OperatorRequest("/switchover", {}, 10.0))
    assert "/switchover" in word_message(REFUSAL)


def test_a_change_in_the_copy_of_a_preview_does_not_count(cluster_dir: ClusterDir) -> None:
    with open_draft(cluster_dir, Mock()) as (draft, _):
        record_password_change(draft.home / "secrets", "app")
        note_change("reboot", "ams")
    assert word_message(REFUSAL).splitlines()[2:] == ["  ams: reboot"]
