"""All machines are destroyed, and `provision --from-backup` restores the cluster on new ones."""

import time
from collections.abc import Sequence

import pytest

from chaos.storage import BUCKET
from flightmode.demo.load.lost_commit_check import check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from tests.hosts.machines import MACHINES, Founder, acknowledged, founder, missing, told, writing
from tests.integration.object_storage import SECRETS, ObjectStorage
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

STORAGE = "backups.example"
AUTHORITY = "/usr/local/share/ca-certificates/backups.crt"
_STORED_S = 180.0


def knows_storage(me: Founder, storage: ObjectStorage, names: Sequence[str] = MACHINES) -> None:
    """Make these hosts resolve the storage's name, and trust its CA."""
    authority = (storage.home / "ca.crt").read_text()
    for name in (each for each in names if each in me.hosts.machines):
        entry = f"echo {me.hosts.entrance} {STORAGE} >> /etc/hosts"
        trust = f"cat > {AUTHORITY} <<'END'\n{authority}END\nupdate-ca-certificates"
        me.hosts.ssh(name, f"{entry}\n{trust}")


def backs_up(me: Founder, storage: ObjectStorage) -> None:
    """Configure backups to the storage: write its key, and fill in `[backup]`."""
    for name, words in SECRETS.items():
        path = me.home / "secrets" / name
        path.write_text(words)
        path.chmod(0o600)
    place = f'kind = "s3"\nbucket = "{BUCKET}"\nendpoint = "{STORAGE}:{storage.port}"\n'
    # With the default interval, `stored` would wait for up to a minute.
    me.edits("\n[backup]\n", f"\n[backup]\n{place}archive_every_s = 10\n")


def stored(me: Founder, since_s: float) -> None:
    """Wait until the backups hold everything that was written before `since_s`, in Unix time."""
    until_blocking(
        lambda: (me.status() or {}).get("backups", {}),
        "the newest restorable point is late enough",
        _STORED_S,
        holds=lambda backups: (backups.get("newest_wall_s") or 0) > since_s,
    )


async def test_a_new_cluster_has_every_row_that_was_stored() -> None:
    with founder() as me, ObjectStorage(me.hosts.entrance, STORAGE) as storage:
        me.begins()
        backs_up(me, storage)
        knows_storage(me, storage)
        me.does("provision")
        me.make_database()
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 500)
                (await told(application)).has_only_allowed_errors()
        stored(me, time.time())
        for name in MACHINES:
            me.hosts.replace(name)
        me.hosts.boot()
        knows_storage(me, storage)
        (me.home / "known_hosts").unlink()
        began = me.does("provision", "--from-backup", within_s=900)
        assert "restored the backups of main up to " in began.out
        stored(me, time.time())
        assert "stores its own as main--" in " ".join(me.does("backup", "list").out.split())
        with me.tunnel() as conninfo:
            async with ProxiedWorkload(conninfo) as reader:
                rows, imbalance = await reader.read_ledger_rows(), await reader.read_imbalance()
            assert me.session_has_library(conninfo)
        verdict = check_ledger(application.history, rows, imbalance=imbalance)
        assert verdict.is_consistent, verdict
        print(f"{len(rows)} rows are back after {began.took_s:.0f} s")
