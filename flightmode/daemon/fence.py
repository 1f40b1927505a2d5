"""How the fence of a node begins: its command line, and the process that becomes it."""

import os
import shutil
import sys
from pathlib import Path

from flightmode.errors import ProgramMissing, RequestWrong
from flightmode.model.member import NodeKind
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.files import make_directory
from flightmode.postgres.system.os_user import system_user

BINARY = "flightmode-fence"
CGROUPS = Path("/sys/fs/cgroup")
_TABLE_LETTERS = 31


def become_fence(here: ClusterDir, node: str, *, watchdog: Path | None) -> None:
    """Does not return.  Raises RequestWrong, ConfigInvalid, ProgramMissing."""
    root = os.geteuid() == 0
    uid = system_user(here.config.postgres.user).pw_uid if root else None
    argv = fence_argv(
        here, node, root=root, postgres_uid=uid, cgroups=cgroup_root(), watchdog=watchdog
    )
    program = find_fence()
    _make_run_dir(here.locations(node).run_dir, uid)
    os.execv(program, [str(program), *argv[1:]])


def fence_argv(
    place: ClusterDir,
    node: str,
    *,
    root: bool,
    postgres_uid: int | None,
    cgroups: Path = CGROUPS,
    watchdog: Path | None = None,
) -> list[str]:
    """How the node's fence is started.  Raises RequestWrong for a witness: it has no Postgres.

    What only root may do (cgroup, nftables, watchdog, another user) is left out for others.
    `cgroups`: below which directory Postgres gets its own.  `watchdog`: to be used if it is there
    and flightmode.toml names none.
    """
    config, locations = place.config, place.locations(node)
    settings = config.nodes[node]
    if settings.kind is NodeKind.WITNESS:
        raise RequestWrong(f"{node} is a witness: it has no PostgreSQL, so it needs no fence")
    argv = [BINARY, "--socket", str(locations.fence_socket), "--node", node]
    if locations.heartbeat_key.exists():
        argv += ["--heartbeat-key", str(locations.heartbeat_key)]
    if not root:
        return argv
    label = f"flightmode-{config.cluster.name}-{node}"
    if postgres_uid is not None:
        argv += ["--postgres-uid", str(postgres_uid)]
    if config.fence.cgroup:
        argv += ["--cgroup", str(cgroups / label)]
    if config.fence.nft:
        table = f"flightmode-{node}"[:_TABLE_LETTERS]
        argv += ["--nft-table", table, "--nft-port", str(settings.postgres_port)]
    if watchdog is not None and not watchdog.exists():
        watchdog = None
    device = config.fence.watchdog or watchdog
    if device is not None:
        argv += ["--watchdog", str(device)]
    return argv


def cgroup_root() -> Path:
    """Where Postgres' own cgroup is to be: below the unit's, which systemd has delegated to us.

    Started by hand there is no unit, and it stands at the top.  Source: cgroups(7), and systemd's
    "Control Group APIs and Delegation".
    """
    own = Path("/proc/self/cgroup").read_text().splitlines()
    unit = next((line[4:] for line in own if line.startswith("0::/")), "")
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    top = next((Path(each[1]) for each in mounts if each[2] == "cgroup2"), CGROUPS)
    return top / unit if unit.endswith(".service") else top


def _make_run_dir(run_dir: Path, uid: int | None) -> None:
    """A new one belongs to the user that the agent and Postgres run as: they need the socket."""
    if run_dir.is_dir():
        return
    make_directory(run_dir)
    if uid is not None:
        os.chown(run_dir, uid, -1)


def find_fence() -> Path:
    """The binary beside this interpreter, else on the PATH.  Raises ProgramMissing."""
    beside = Path(sys.executable).parent / BINARY
    if os.access(beside, os.X_OK):
        return beside
    found = shutil.which(BINARY)
    if found is None:
        raise ProgramMissing(f"the program {BINARY} is not installed", hint=f"which {BINARY}")
    return Path(found)
