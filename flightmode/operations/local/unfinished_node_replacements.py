"""Records of unfinished node replacements, kept beside flightmode.toml.

`leaving/NAME.toml`: NAME is being replaced by another machine.  It holds the previous file.
`leaving/NAME.anew`: NAME is being reinstalled.  It holds the ID of the old etcd member.
`leaving/NAME.lost`: NAME is lost, and all other machines trust the CA that `regain` created.
`leaving/NAME.drained`: an upgrade or a replacement has drained NAME, and must end that drain.
`leaving/NAME.secrets`: an old disk of NAME may have secrets that still work.  It holds the Unix time.
"""

import time
from collections.abc import Collection, Sequence
from pathlib import Path

from flightmode.errors import RequestWrong
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.pki import BEFORE, write_private
from flightmode.process import durable_write
from flightmode.provision.credentials.secret_catalog import RENEWAL_RECORD
from flightmode.shell_template import sh

_ROOM = "leaving"


def replace_record_path(path: Path, name: str) -> Path:
    """Return the path of the saved flightmode.toml that still has the node.

    `path` is the current one.
    """
    return path.parent / _ROOM / f"{name}.toml"


def reinstall_record_path(path: Path, name: str) -> Path:
    """Return the path of the record that this node is being reinstalled."""
    return path.parent / _ROOM / f"{name}.anew"


def drain_record_path(path: Path, name: str) -> Path:
    """Return the path of the record that an operation has drained this machine."""
    return path.parent / _ROOM / f"{name}.drained"


def write_record(record: Path, text: str) -> None:
    """Write a record atomically and durably."""
    durable_write.make_directory(record.parent, 0o700)
    write_private(record, text)


def list_replace_records(path: Path) -> list[Path]:
    """Return the records of all nodes that are being replaced."""
    return sorted((path.parent / _ROOM).glob("*.toml"))


def list_reinstall_records(path: Path) -> list[Path]:
    """Return the records of all nodes that are being reinstalled."""
    return sorted((path.parent / _ROOM).glob("*.anew"))


def left_secrets_record_path(path: Path, name: str) -> Path:
    """Return the path of the record that this machine has left with the cluster's secrets."""
    return path.parent / _ROOM / f"{name}.secrets"


def record_left_secrets(path: Path, name: str) -> None:
    """Record that nobody has seen this machine's secrets deleted."""
    write_record(left_secrets_record_path(path, name), f"{time.time()}\n")


def warn_of_left_secrets(name: str, report: Report) -> None:
    """Say that a machine has left the cluster without giving its secrets back."""
    text = (
        f"The old disk of {name} has secrets of this cluster, which still work. "
        "Unless that disk was erased, run `flightmode secrets renew`, and revoke what it lists."
    )
    report(Caution(text))


def refuse_name_of_old_disk(path: Path, name: str) -> None:
    """Raise RequestWrong if a new node of this name would make the API obey an old certificate again."""
    if (record := left_secrets_record_path(path, name)).exists():
        text = (
            f"the old disk of {name} has a certificate with this name, and the API would obey it again: give the new "
            f"node a different name, or first run `flightmode secrets renew`. If that disk was erased, delete {record}"
        )
        raise RequestWrong(text, hint="flightmode node replace --help")


def list_left_secrets_records(path: Path) -> list[Path]:
    """Return the records of all machines that have left with secrets which still work."""
    return sorted((path.parent / _ROOM).glob("*.secrets"))


def forget_left_secrets(path: Path, renewal_began_wall_s: float) -> None:
    """Delete the records from before a finished renewal.  A machine that left later may have the new secrets."""
    for record in list_left_secrets_records(path):
        try:
            left_wall_s = float(record.read_text())
        except ValueError:
            left_wall_s = record.stat().st_mtime
        if left_wall_s < renewal_began_wall_s:
            durable_write.remove_file(record)


def old_ca_path(path: Path) -> Path:
    """Return the path of the lost CA's certificate.  It exists while a new CA replaces that one."""
    return path.parent / "ca" / BEFORE


def read_skipped_nodes(path: Path) -> list[str]:
    """Return the lost nodes that were skipped when the others began to trust the new CA."""
    return sorted(each.stem for each in (path.parent / _ROOM).glob("*.lost"))


def record_skipped_nodes(path: Path, names: Collection[str]) -> None:
    """Write down that all machines but these trust the new authority."""
    for name in {*read_skipped_nodes(path)} - {*names}:
        durable_write.remove_file(_lost_record_path(path, name))
    for name in names:
        write_record(_lost_record_path(path, name), "")


def mark_replaced(path: Path, name: str) -> None:
    """Record that a lost node was replaced by a machine that trusts the new CA."""
    durable_write.remove_file(_lost_record_path(path, name))


def list_tolerated_records(path: Path, *going: str) -> tuple[Path, ...]:
    """Return the records that may stay unfinished while these nodes are replaced.

    That is the change of the CA, if it waits for one of them.  All other machines already trust the
    new node's certificate.
    """
    return (old_ca_path(path),) if {*going} & {*read_skipped_nodes(path)} else ()


def _lost_record_path(path: Path, name: str) -> Path:
    return path.parent / _ROOM / f"{name}.lost"


def require_nothing_pending(cluster_dir: ClusterDir, but: Sequence[Path] = ()) -> None:
    """Raise RequestWrong if there is a record of an interrupted operation that is not in `but`."""
    begun = [*list_replace_records(cluster_dir.path), *list_reinstall_records(cluster_dir.path)]
    names = ", ".join(each.stem for each in begun if each not in but)
    if names:
        text = f"the replacement of {names} was started but not finished"
        raise RequestWrong(text, hint=sh(t"flightmode node finish --config {cluster_dir.path}"))
    if old_ca_path(cluster_dir.path) in but or not old_ca_path(cluster_dir.path).exists():
        return
    config = t"--config {cluster_dir.path}"
    lost = read_skipped_nodes(cluster_dir.path)
    if lost:
        text = (
            f"the lost authority is still trusted, because {lost[0]} was left out: replace it "
            "first. If its machine is back, run `flightmode certs renew`"
        )
        raise RequestWrong(text, hint=sh(t"flightmode node replace {lost[0]} {config}"))
    if (cluster_dir.home / RENEWAL_RECORD).exists():
        text = (
            "the renewal of the secrets was started but not finished. If a node is lost for good, first run "
            "`flightmode certs renew --without NAME`, and replace that node"
        )
        raise RequestWrong(text, hint=sh(t"flightmode secrets renew {config}"))
    text = "the lost authority is still trusted: each machine needs a certificate from the new one"
    raise RequestWrong(text, hint=sh(t"flightmode certs renew {config}"))
