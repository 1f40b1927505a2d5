"""Installs major versions of PostgreSQL, their extensions, and a pgBackRest that accepts them.

They come from the host's own apt sources if those have them all.  Otherwise the host gets PGDG, the
PostgreSQL project's repository, with the copy of its key that the distribution has signed.
The trial and the installation run the same script, so they decide alike.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.backups.pgbackrest.settings import PROGRAM
from flightmode.config import Config
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.model.postgres.extension_catalog import extension_packages
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import OPTIONS, UPDATE, render_update_retry, render_with_dpkg_lock
from flightmode.provision.step import ProvisionStep
from flightmode.remote.port import RemoteHost

ADDRESS: Final = "https://apt.postgresql.org/pub/repos/apt"
KEYS: Final = "/usr/share/postgresql-common/pgdg"
"""Has the repository's key.  Its package is one of `_WITH_THE_KEY`, depending on the release."""
_WITH_THE_KEY: Final = "postgresql-common postgresql-client-common"
_SOURCE: Final = "sources.list.d/flightmode-pgdg.sources"
_PIN: Final = "preferences.d/flightmode-pgdg.pref"
FILES: Final = (f"/etc/apt/{_SOURCE}", f"/etc/apt/{_PIN}")
_TAKEN: Final = (
    "/^postgresql-(.+-)?[0-9]+(-.+)?$/ postgresql-common postgresql-common-dev "
    f"postgresql-client-common /^lib/ src:gdal src:proj {PROGRAM}"
)
"""The packages that PGDG may replace.  Not `postgresql`, which would bring each new major.

Its extensions need its own builds of libraries, such as GEOS, GDAL and PROJ for PostGIS.
"""
_RENAMED: Final = "libgeos-c1v5"
"""Debian 12's library, which PGDG's build replaces under another name."""
_BACKREST: Final = {16: "2.50", 17: "2.54", 18: "2.55.1", 19: "2.59.2"}
"""The oldest pgBackRest that we use for each major version.  Debian 12's refuses them all."""
_CLUSTERS: Final = "/etc/postgresql-common/createcluster.d"
NO_DEFAULT_CLUSTER: Final = f"mkdir -p {_CLUSTERS} && echo 'create_main_cluster = false' > {_CLUSTERS}/flightmode.conf"
"""A drop-in, because a host with another package source already has createcluster.conf."""
_ADDED: Final = "PGDG is added"
_TRIAL_WITHIN_S: Final = 600.0
_TAIL: Final = 1200


@dataclass(frozen=True, slots=True)
class RequiredPackages:
    """What a database node must have installed."""

    packages: tuple[str, ...]
    backrest: str = "0"
    """The oldest version of pgBackRest that will do, if it is among the packages."""


@dataclass(frozen=True, slots=True)
class AptSimulation:
    """What an installation would do."""

    adds_source: bool = False
    problem: str = ""
    """Why it would fail, as a sentence that continues after the host's name."""


def required_packages(config: Config, majors: Sequence[int] = ()) -> RequiredPackages:
    """Return the packages of these major versions, by default of the one in flightmode.toml."""
    majors = majors or (config.cluster.postgres_major,)
    packages = [
        package
        for major in majors
        for package in (f"postgresql-{major}", *extension_packages(config.postgres.extensions, major))
    ]
    packages += [] if config.backup.kind is None else [PROGRAM]
    return RequiredPackages(tuple(packages), min_pgbackrest_version(max(majors)))


def min_pgbackrest_version(major: int) -> str:
    """Return the oldest version of pgBackRest that will do for this PostgreSQL."""
    return _BACKREST.get(major, "0")


def install_step(needs: RequiredPackages, *, adds_source: bool = False, has: Collection[str] = ()) -> ProvisionStep:
    """Install what is missing.  `adds_source` and the packages that it `has` only change the title.

    It removes no package but `_RENAMED`, and upgrades an installed one only if another needs that.
    """
    prepare = f"""etc=/etc/apt
get() {{ apt-get {OPTIONS} "$@"; }}
policy() {{ apt-cache policy "$@"; }}
update() {{ {render_update_retry(f"get {UPDATE}")}; }}
fetch_key() {{ get install -q -y --no-install-recommends postgresql-common; }}
keys={KEYS} dry=
{NO_DEFAULT_CLUSTER}"""
    source = ", from the PostgreSQL project's apt repository" if adds_source else ""
    new = [name for name in needs.packages if name not in has] or needs.packages
    title = f"install {' '.join(new)}{source}"
    return ProvisionStep(
        title, render_with_dpkg_lock(f"{prepare}\n{_render_shared_apt_script(needs)}"), debian=True, standbys_first=True
    )


async def simulate_install(remote: RemoteHost, needs: RequiredPackages) -> AptSimulation:
    """Find out whether the host could install these.  Changes nothing.  Raises HostUnreachable."""
    done = await remote.run(simulate_install_command(needs), within_s=_TRIAL_WITHIN_S)
    if done.status == 0:
        return AptSimulation(adds_source=_ADDED in done.out.splitlines())
    said = " ".join(done.err.split())[-_TAIL:] or f"status {done.status}"
    return AptSimulation(problem=f"can't get its packages: {said}")


def simulate_install_command(needs: RequiredPackages) -> str:
    """Return a command that simulates the installation, on a copy of apt's sources and lists."""
    return render_program(
        __file__,
        "simulate_install.sh",
        update=UPDATE,
        package_with_key=_WITH_THE_KEY,
        keys=KEYS,
        install_packages=_render_shared_apt_script(needs),
    )


def _render_shared_apt_script(needs: RequiredPackages) -> str:
    """The part that the trial and the installation share.

    A PGDG source that is there already is used as it is: apt refuses a second one with another key.
    """
    return render_program(
        __file__,
        "install_packages.sh",
        backrest=PROGRAM,
        least_backrest=needs.backrest,
        packages=needs.packages,
        move_draft_into_place=render_durable_move('"$to~"', '"$to"'),
        pin=_PIN,
        taken=_TAKEN,
        source=_SOURCE,
        address=ADDRESS,
        added=_ADDED,
        renamed=_RENAMED,
    )
