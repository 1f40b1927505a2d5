"""A host's current state: a read-only script, and the parser of its output.  Pure."""

import base64
import hashlib
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial

from flightmode.config.schema import Postgres
from flightmode.model.app.app_paths import JOB_SETTINGS
from flightmode.model.cluster.etcd_start import GUARD_DIR
from flightmode.model.hosts.host_process_releases import AGAIN, CURRENT, release_from_path
from flightmode.model.hosts.optional_part_host_facts import AppFacts, CacheFacts, EntryHostFacts
from flightmode.process.landlock import CREATE_RULESET, LEAST_VERSION
from flightmode.program_files import render_program
from flightmode.provision.commands.symlink_safe_commands import render_probe_functions
from flightmode.provision.desired import memory_requirements, referenced_files_plan
from flightmode.provision.desired.desired_state import (
    AGENT_S,
    APP_EDITED,
    AUTHORITY,
    CONGESTION,
    KERNEL,
    SERVER_ENV,
    TOML,
    UNITS,
    WAL_UNITS,
    DesiredFile,
    DesiredHost,
    HostRole,
    list_unwanted_files,
)
from flightmode.provision.facts import print_config_facts, probe_process_releases
from flightmode.provision.facts.detect_missed_revocation import CERTIFICATE_ON_HOST, REVOKED_ON_HOST
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE
from flightmode.provision.facts.probe_files import render_file_probe
from flightmode.provision.facts.probe_process_releases import HostProcesses
from flightmode.provision.facts.probe_units import render_unit_probe
from flightmode.provision.network import nat, ufw_and_firewalld
from flightmode.provision.network.ufw_and_firewalld import HostFirewalls
from flightmode.provision.packages.block_automatic_restarts import REBOOT_SCRIPT, REBOOTS
from flightmode.provision.packages.install_postgres_packages import AptSimulation
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

COMPLETE = ".complete"
"""The file that marks a complete release.  It is written after all else is on the disk."""
ADOPTION = "flightmode-adoption.service"
"""The unit that is starting during an adoption's cutover, and stopping during its rollback."""
CLOCKS = ("systemd-timesyncd", "chrony", "ntpsec", "ntp", "openntpd")
"""Packages that synchronize the clock.  We install the first if there is none."""


@dataclass(frozen=True, slots=True)
class FileState:
    """The current state of a file or directory."""

    mode: int
    owner: str
    digest: str
    """SHA-256 of a file; empty for a directory."""


class ParentDirState(StrEnum):
    """The state of the data directory's parent, for PostgreSQL's user."""

    THEIRS = "theirs"
    """The user can write there."""
    BARE = "bare"
    """It is missing or not writable, but empty, as on a new volume."""
    ROOT_S = "root_s"
    """It is not writable and has other files, like /srv, which belongs to no one user."""
    CLOSED = "closed"


@dataclass(frozen=True, slots=True)
class UnitState:
    """A unit's state in systemd."""

    enabled: str
    active: str


@dataclass(frozen=True, slots=True)
class DebianCluster:
    """A PostgreSQL cluster that Debian's own tools manage."""

    major: str
    name: str
    start: str
    """What `start.conf` says: auto, manual, disabled."""
    active: bool
    data_dir: str
    """Empty if its package was removed but not purged, so that only its settings are left."""

    @property
    def unit_name(self) -> str:
        return f"postgresql@{self.major}-{self.name}.service"


@dataclass(frozen=True, slots=True)
class HostFacts:
    """The current state of one host."""

    distribution: str = ""
    version: str = ""
    machine: str = ""
    free_mb: int = 0
    free_in: str = "/var/lib"
    """The directory whose file system has `free_mb`."""
    memory_mb: int | None = None
    behind_nat: bool = False
    """Whether it is a node whose address is on none of its interfaces."""
    fsync_ms: float = 0.0
    clock_s: float = 0.0
    """Its wall clock, unix time."""
    release: str = ""
    """The release that `/opt/flightmode/current` points to.  Empty if there is no complete one."""
    fence: str = ""
    """The release of the running fence.  Empty if none runs."""
    running: HostProcesses = field(default_factory=HostProcesses)
    packages: frozenset[str] = frozenset()
    backrest: str = ""
    """The version of pgBackRest's package, if it is installed."""
    extensions: tuple[str, ...] = ()
    """`postgres.extensions` in the host's own flightmode.toml."""
    trial: AptSimulation = field(default_factory=AptSimulation)
    """What apt says about the PostgreSQL packages that it lacks.  `postgres_package_check.py` asks."""
    users: frozenset[str] = frozenset()
    held: Mapping[str, FileState] = field(default_factory=dict)
    units: Mapping[str, UnitState] = field(default_factory=dict)
    unread: frozenset[str] = frozenset()
    """The units for which systemd still uses an older file."""
    began_s: Mapping[str, float] = field(default_factory=dict)
    """When each unit's process started, in Unix time.  Without a process, its last state change."""
    written_s: Mapping[str, float] = field(default_factory=dict)
    """When each file was written, and `CURRENT` made, unix time."""
    listeners: Mapping[int, str] = field(default_factory=dict)
    """Port to what listens on it."""
    clusters: tuple[DebianCluster, ...] = ()
    changes_over: bool = False
    """Whether an adoption's cutover is running right now."""
    has_data: bool = False
    """Whether the data directory is not empty."""
    serves: tuple[str, str] | None = None
    """The major version and path of the data that the host's own flightmode.toml names,
    if it exists."""
    member_of: tuple[str, int] | None = None
    """The cluster name and PostgreSQL port in the host's own flightmode.toml, if it has one."""
    toml: bytes = field(default=b"", repr=False)
    """The host's own flightmode.toml."""
    authority: bytes = b""
    """The PEM certificate of the CA that the host trusts.  Empty if it has none."""
    password_change: str = ""
    """The last change of a password that the host has got.  Empty if there was none."""
    certificate: bytes = b""
    """A node's own certificate, in PEM."""
    revoked: bytes = b""
    """The host's list of revoked serial numbers."""
    has_stored_wal: bool = False
    has_etcd_markers: bool = False
    lacks_landlock: bool = False
    proxy_user: str = ""
    """The user of the running proxy.  Empty if none runs."""
    above_data: ParentDirState = ParentDirState.THEIRS
    forwards: bool = True
    """Whether its sshd allows port forwarding."""
    firewall: bool = False
    """Whether our rules are loaded.  The state of their unit doesn't show that."""
    kernel: Mapping[str, str] = field(default_factory=dict)
    """The kernel settings that can be changed there.  In a container they can't."""
    entry: EntryHostFacts = field(default_factory=EntryHostFacts)
    cache: CacheFacts = field(default_factory=CacheFacts)
    app: AppFacts = field(default_factory=AppFacts)
    front: HostFirewalls = field(default_factory=HostFirewalls)
    lacks_universe: bool = False
    """Whether it is an Ubuntu without the part of its archive that has etcd and pgBackRest."""
    reboots_by_itself: bool = False
    """Whether apt.conf overrides our file, and lets unattended-upgrades reboot."""

    def lacks_file(self, file: DesiredFile) -> bool:
        """Whether the file is missing, or has another content, mode or owner."""
        digest = hashlib.sha256(file.content).hexdigest()
        return self.held.get(file.path) != FileState(file.owned.mode, file.owned.owner, digest)

    def lacks_content(self, file: DesiredFile) -> bool:
        """Whether the file is missing, or has another content."""
        held = self.held.get(file.path)
        return held is None or held.digest != hashlib.sha256(file.content).hexdigest()

    def is_unit_active(self, unit: str) -> bool:
        """Whether the unit is active.  Only the units that the script asked about are known."""
        return unit in self.units and self.units[unit].active == "active"


_IN_MEMORY = "-o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache="
"""Without these options, apt-cache rewrites its files in /var/cache/apt when they are stale."""

_UNIVERSE = f"""[ "${{ID:-}}" != ubuntu ] ||
    apt-get indextargets --no-release-info --format '$(COMPONENT)' | grep -qx universe ||
    apt-cache {_IN_MEMORY} show etcd-server >/dev/null 2>&1 || echo nouniverse"""

# A container can't load the module, and may use only what its host allows.
_HAS_BBR = "grep -qsw bbr /proc/sys/net/ipv4/tcp_allowed_congestion_control || modprobe -nq tcp_bbr 2>/dev/null"
_DEBIAN_CLUSTERS = render_program(__file__, "probe_debian_clusters.sh")


def render_core_script(wanted: DesiredHost, of_parts: str) -> str:
    """A shell script that prints a line for each fact.  It makes no lasting change."""
    return render_program(
        __file__,
        "host_facts.sh",
        define_probe_functions=render_probe_functions(wanted.postgres_user or "postgres"),
        current=CURRENT,
        complete=COMPLETE,
        probe_processes=probe_process_releases.render_process_probe(wanted),
        probe_disks=render_disk_probe(wanted),
        packages=(*wanted.packages, *CLOCKS),
        probe_files=render_file_probe(_paths_to_probe(wanted)),
        app_edited=APP_EDITED,
        probe_units=render_unit_probe([*wanted.units, *wanted.masked, nat.UNIT]),
        ports=list(wanted.ports),
        kernel_settings=list(wanted.kernel),
        congestion=CONGESTION,
        has_bbr=_HAS_BBR,
        probe_debian_clusters=_DEBIAN_CLUSTERS,
        adoption=ADOPTION,
        probe_data_dir=_render_data_dir_probe(wanted),
        probe_config=_render_config_probe(wanted),
        probe_parts=of_parts,
        probe_memory=memory_requirements.SCRIPT,
        probe_nat=nat.render_nat_probe(wanted),
        probe_firewalls=ufw_and_firewalld.render_firewall_probe(wanted),
        probe_universe=_UNIVERSE,
        probe_reboot=REBOOT_SCRIPT,
        probe_users=_USERS,
        guard_dir=GUARD_DIR,
        toml=TOML,
        authority=AUTHORITY,
        certificate_on_host=CERTIFICATE_ON_HOST,
        revoked_on_host=REVOKED_ON_HOST,
        last_change=LAST_CHANGE,
    )


_USERS = f"""\
perl -e 'exit(syscall({CREATE_RULESET}, 0, 0, 1) < {LEAST_VERSION})' || echo nolandlock
pid=$(systemctl show --property=MainPID --value flightmode-proxy.service 2>/dev/null)
echo "pooler $(stat -c %U "/proc/${{pid:-0}}" 2>/dev/null)" """


def _paths_to_probe(wanted: DesiredHost) -> Iterable[str]:
    """The files and directories whose state matters."""
    files = (file.path for file in (*wanted.files, *wanted.app_files))
    unwanted = (*wanted.unwanted, *list_unwanted_files(wanted), *nat.PATHS, *(f"{UNITS}/{n}" for n in WAL_UNITS))
    named = referenced_files_plan.list_paths_to_probe(wanted)
    return dict.fromkeys([*wanted.directories, *files, *unwanted, *named, KERNEL, AGENT_S, JOB_SETTINGS, SERVER_ENV])


def render_disk_probe(wanted: DesiredHost) -> str:
    """Measure free space and fsync time on the disks of etcd and PostgreSQL.

    The worse one counts.  Only a new machine is judged by its fsync time.
    """
    data = wanted.data_dir or "/var/lib"
    return render_program(__file__, "probe_disks.sh", data=data, current=CURRENT, complete=COMPLETE)


def parse_fsync_ms(answer: str) -> float:
    """Return the worst fsync time in the output of `render_disk_probe`, or 0 if it has none."""
    times_ns = (int(line.removeprefix("fsync ")) for line in answer.splitlines() if line.startswith("fsync "))
    return max(times_ns, default=0) / 1e6


def _render_data_dir_probe(wanted: DesiredHost) -> str:
    """Check whether the data directory or a witness's store has content, and whether the data's parent is usable."""
    if not wanted.data_dir:
        return sh(t'[ -z "$(ls -A {wanted.wal_dir} 2>/dev/null)" ] || echo wal') if wanted.wal_dir else ""
    data = wanted.data_dir
    return sh(t"""[ ! -d {data} ] || [ -z "$(run_in {data} ls -A 2>&1)" ] || echo data
above=$(dirname {data})
if runuser -u {wanted.postgres_user} -- sh -c '[ -w "$0" ]' "$above" 2>/dev/null; then
    echo "above {ParentDirState.THEIRS:raw}"
elif [ -z "$(run_in "$above" ls -A 2>&1 | grep -vx 'lost+found')" ]; then echo "above {ParentDirState.BARE:raw}"
elif [ "$above" != / ] && [ "$(stat -c '%a %U' "$above")" = "755 root" ]; then
    echo "above {ParentDirState.ROOT_S:raw}"
else echo "above {ParentDirState.CLOSED:raw}"; fi""")


def _render_config_probe(wanted: DesiredHost) -> str:
    if wanted.role is HostRole.APP:
        return ""
    default = Postgres.model_fields["data_dir"].default
    look = shlex.join([*module_source_argv(print_config_facts), TOML, str(default), wanted.name])
    return f"[ ! -e {TOML} ] || {look} 2>/dev/null"


def _split_rows(found: Mapping[str, list[str]], kind: str, columns: int) -> list[list[str]]:
    """Split the lines of one kind.  Missing columns are empty; the last may have spaces."""
    split = (rest.split(None, columns - 1) for rest in found.get(kind, []))
    return [[*words, *[""] * (columns - len(words))] for words in split]


def _find_fullest_disk(rows: Iterable[Sequence[str]]) -> tuple[int, str]:
    disks = ((int(free), at or "/var/lib") for free, at in rows)
    return min(disks, default=(0, "/var/lib"))


def parse_core_facts(answer: str) -> HostFacts | None:
    """Parse the script's output.  Returns None if it was truncated."""
    lines = [line.strip() for line in answer.splitlines() if line.strip()]
    if not lines or lines[-1] != "end":
        return None
    return _build_facts(_group_by_first_word(lines), answer)


def _build_facts(found: Mapping[str, list[str]], answer: str) -> HostFacts:
    rows = partial(_split_rows, found)

    def one(kind: str, default: str) -> str:
        return next((word for (word, _) in rows(kind, 2)), "") or default

    free_mb, free_in = _find_fullest_disk(rows("free", 2))
    return HostFacts(
        distribution=one("os", "?"),
        version=next((version for _, version in rows("os", 2)), ""),
        machine=one("machine", ""),
        free_mb=free_mb,
        free_in=free_in,
        memory_mb=int(one("memory", "0")) or None,
        behind_nat="nat" in found,
        fsync_ms=parse_fsync_ms(answer),
        clock_s=float(one("clock", "0")),
        release=one("release", "").rpartition("/")[2].removesuffix(AGAIN),
        fence=release_from_path(one("fence", "")),
        running=probe_process_releases.parse_process_probe(answer),
        packages=frozenset(found.get("package", [])),
        backrest=one("backrest", ""),
        extensions=tuple(" ".join(found.get("extensions", [])).split()),
        users=frozenset(found.get("user", [])),
        held={path: _parse_file_state(*words) for *words, path in rows("held", 4)},
        units={name: _parse_unit_state(states.split()) for name, states in rows("unit", 2)},
        unread=frozenset(found.get("unread", [])),
        began_s={name: float(at_s) for at_s, name in rows("began", 2)},
        written_s={path: float(at_s) for at_s, path in rows("written", 2)},
        listeners={int(port): name for port, name in rows("listener", 2)},
        clusters=tuple(_parse_debian_cluster(*row) for row in rows("cluster", 5)),
        changes_over="changing" in found,
        has_data="data" in found,
        serves=next(((major, home) for major, home in rows("serves", 2)), None),
        member_of=next(((name, int(port)) for name, port in rows("member", 2)), None),
        toml=_decode_base64(one("toml", "")),
        authority=_decode_base64(one("authority", "")),
        password_change="".join(found.get("password", [])),
        certificate=_decode_base64(one("certificate", "")),
        revoked=_decode_base64(one("revoked", "")),
        has_stored_wal="wal" in found,
        has_etcd_markers="etcdmarkers" in found,
        lacks_landlock="nolandlock" in found,
        proxy_user=one("pooler", ""),
        above_data=ParentDirState(one("above", ParentDirState.THEIRS)),
        forwards="forwards" not in found,
        firewall="firewall" in found,
        kernel=dict(rows("kernel", 2)),
        front=ufw_and_firewalld.parse_firewall_probe(answer),
        lacks_universe="nouniverse" in found,
        reboots_by_itself=REBOOTS in found,
    )


def _parse_file_state(mode: str, owner: str, digest: str) -> FileState:
    return FileState(int(mode, 8), owner, "" if digest == "-" else digest)


def _parse_debian_cluster(major: str, name: str, start: str, active: str, data_dir: str) -> DebianCluster:
    return DebianCluster(major, name, start, active == "active", data_dir)


def _group_by_first_word(lines: Iterable[str]) -> dict[str, list[str]]:
    """Group the lines by their first word."""
    found: dict[str, list[str]] = {}
    for line in lines:
        kind, _, rest = line.partition(" ")
        found.setdefault(kind, []).append(rest)
    return found


def _decode_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        return b""


def _parse_unit_state(words: list[str]) -> UnitState:
    """Parse a unit's states.  `is-enabled` prints nothing for a unit that doesn't exist."""
    if len(words) == 2:
        return UnitState(words[0], words[1])
    return UnitState("", words[0] if words else "")
