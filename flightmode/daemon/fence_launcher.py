"""Builds the fence's command line, and replaces this process with the fence."""

import os
import shutil
import sys
from pathlib import Path

from flightmode.errors import ProgramMissing, RequestWrong
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.path_exists import path_exists
from flightmode.pki.private_files import make_private_directory
from flightmode.postgres.system.os_user import look_up_system_user

BINARY = "flightmode-fence"
CGROUPS = Path("/sys/fs/cgroup")
_TABLE_LETTERS = 31


def exec_fence(cluster_dir: ClusterDir, node: str, *, watchdog: Path | None) -> None:
    """Exec the fence.  Does not return.  Raises RequestWrong, ConfigInvalid, ProgramMissing."""
    root = os.geteuid() == 0
    uid = look_up_system_user(cluster_dir.config.postgres.user).pw_uid if root else None
    argv = fence_argv(cluster_dir, node, root=root, postgres_uid=uid, cgroups=cgroup_root(), watchdog=watchdog)
    program = find_fence_binary()
    _make_run_dir(cluster_dir.node_locations(node).run_dir, uid)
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
    """Build the fence's command line.  Raises RequestWrong for a witness, which has no PostgreSQL.

    Options that need root (cgroup, nftables, watchdog, another user) are left out for other users.
    `cgroups` is the parent of PostgreSQL's cgroup.  `watchdog` is used if it exists and
    flightmode.toml names none.
    """
    config, locations = place.config, place.node_locations(node)
    settings = config.nodes[node]
    if settings.kind is NodeKind.WITNESS:
        raise RequestWrong(f"{node} is a witness: it has no PostgreSQL, so it needs no fence")
    argv = [BINARY, "--socket", str(locations.fence_socket), "--node", node]
    if path_exists(locations.heartbeat_key_file):
        argv += ["--heartbeat-key", str(locations.heartbeat_key_file)]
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
    if watchdog is not None and not path_exists(watchdog):
        watchdog = None
    device = config.fence.watchdog or watchdog
    if device is not None:
        argv += ["--watchdog", str(device)]
    return argv


def cgroup_root() -> Path:
    """Return the parent of PostgreSQL's cgroup: the unit's cgroup, which systemd delegates to us.

    Without a unit, it is the root of the hierarchy.  Source: cgroups(7), and systemd's "Control
    Group APIs and Delegation".
    """
    own = Path("/proc/self/cgroup").read_text().splitlines()
    unit = next((line[4:] for line in own if line.startswith("0::/")), "")
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    top = next((Path(each[1]) for each in mounts if each[2] == "cgroup2"), CGROUPS)
    return top / unit if unit.endswith(".service") else top


def _make_run_dir(run_dir: Path, uid: int | None) -> None:
    """Create the run directory for the user of the agent and PostgreSQL, who needs the socket."""
    if run_dir.is_dir():
        return
    make_private_directory(run_dir)
    if uid is not None:
        os.chown(run_dir, uid, -1)


def find_fence_binary() -> Path:
    """The binary beside this interpreter, else on the PATH.  Raises ProgramMissing."""
    beside = Path(sys.executable).parent / BINARY
    if os.access(beside, os.X_OK):
        return beside
    found = shutil.which(BINARY)
    if found is None:
        raise ProgramMissing(f"the program {BINARY} is not installed", hint=f"which {BINARY}")
    return Path(found)
