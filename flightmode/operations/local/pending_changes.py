"""Records of unfinished node replacements, kept beside flightmode.toml.

`leaving/NAME.toml`: another machine comes in the place of NAME; the file as it was before.
`leaving/NAME.anew`: the machine of NAME comes anew; the number of the etcd member that goes.
`leaving/NAME.lost`: NAME is lost, and all other machines trust the authority that `regain` made.
"""

from collections.abc import Collection, Sequence
from pathlib import Path

from flightmode.errors import RequestWrong, typed
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki import BEFORE, write_private

_ROOM = "leaving"


def replace_record(path: Path, name: str) -> Path:
    """Where the flightmode.toml that still knew the node is kept; `path`: the one of now."""
    return path.parent / _ROOM / f"{name}.toml"


def reinstall_record(path: Path, name: str) -> Path:
    """Where it is written that the machine of that node comes anew."""
    return path.parent / _ROOM / f"{name}.anew"


def write_down(record: Path, text: str) -> None:
    """Whole and on the disk, or not at all, whatever happens meanwhile."""
    record.parent.mkdir(mode=0o700, exist_ok=True)
    write_private(record, text)


def being_replaced(path: Path) -> list[Path]:
    """The records of all nodes in whose place others come."""
    return sorted((path.parent / _ROOM).glob("*.toml"))


def being_reinstalled(path: Path) -> list[Path]:
    """The records of all nodes whose machines come anew."""
    return sorted((path.parent / _ROOM).glob("*.anew"))


def authority_before(path: Path) -> Path:
    """There while another authority takes the place of one that was lost."""
    return path.parent / "ca" / BEFORE


def left_out(path: Path) -> list[str]:
    """The lost nodes without which the other machines have learned to trust the new authority."""
    return sorted(each.stem for each in (path.parent / _ROOM).glob("*.lost"))


def leave_out(path: Path, names: Collection[str]) -> None:
    """Write down that all machines but these trust the new authority."""
    for name in {*left_out(path)} - {*names}:
        _lost_record(path, name).unlink()
    for name in names:
        write_down(_lost_record(path, name), "")


def is_replaced(path: Path, name: str) -> None:
    """Another machine has come for that node, and trusts what the others do."""
    _lost_record(path, name).unlink(missing_ok=True)


def excused(path: Path, *going: str) -> tuple[Path, ...]:
    """What may be unfinished while these nodes are replaced: the change of the authority, if it
    waits for one of them.  A newcomer has a certificate that all other machines trust by then."""
    return (authority_before(path),) if {*going} & {*left_out(path)} else ()


def _lost_record(path: Path, name: str) -> Path:
    return path.parent / _ROOM / f"{name}.lost"


def nothing_is_unfinished(here: ClusterDir, but: Sequence[Path] = ()) -> None:
    """Raises RequestWrong: something was cut off, and is none of the records `but`."""
    begun = [*being_replaced(here.path), *being_reinstalled(here.path)]
    names = ", ".join(each.stem for each in begun if each not in but)
    if names:
        text = f"the replacement of {names} was started but not finished"
        raise RequestWrong(text, hint=f"flightmode node finish --config {typed(here.path)}")
    if authority_before(here.path) in but or not authority_before(here.path).exists():
        return
    config, lost = f"--config {typed(here.path)}", left_out(here.path)
    if lost:
        text = (
            f"the lost authority is still trusted, because {lost[0]} was left out: replace it "
            "first. If its machine is back, run `flightmode certs renew`"
        )
        raise RequestWrong(text, hint=f"flightmode node replace {lost[0]} {config}")
    text = "the lost authority is still trusted: each machine needs a certificate from the new one"
    raise RequestWrong(text, hint=f"flightmode certs renew {config}")
