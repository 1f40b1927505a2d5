"""Lets the real apt resolve PostGIS, from lists that have the dependencies of Debian and PGDG."""

import re
import subprocess
from pathlib import Path

import pytest

from flightmode.provision.packages.install_postgres_packages import RequiredPackages, _render_shared_apt_script

pytestmark = pytest.mark.slow

DEBIAN = """postgresql 15
postgresql-15-postgis-3 3.3; Depends: libgeos-c1v5 (>= 3.11), libproj25
libgeos-c1v5 3.11
libproj25 9.1; Source: proj; Depends: proj-data (>= 9.1)
proj-data 9.1; Source: proj
gdal-data 3.6; Source: gdal
libh3-1 4.1"""
PGDG = """postgresql 18
postgresql-18-postgis-3 3.6; Depends: libgeos-c1t64 (>= 3.14), libgdal39, libproj25 (>= 9.2)
postgresql-18-h3 4.2; Depends: libh3-1 (>= 4.2)
postgresql-18-rival 1; Conflicts: libproj25
libgeos-c1t64 3.14; Provides: libgeos-c1v5 (= 3.14); Breaks: libgeos-c1v5 (<< 3.14)
libgdal39 3.13; Source: gdal; Depends: gdal-data (>= 3.13)
libproj25 9.8; Source: proj; Depends: proj-data (>= 9.8)
proj-data 9.8; Source: proj
gdal-data 3.13; Source: gdal
libh3-1 4.2"""
APT = """set -e
mkdir sources.list.d preferences.d keys lists
touch keys/pgdg.asc
etc=$PWD keys=$PWD/keys dry=--simulate
. /etc/os-release
printf 'Dir "%s";\\n' "$etc" > apt.conf
for each in 'Etc "."' 'State "."' 'State::status "status"' 'Cache ""' 'Log "."'; do
    echo "Dir::$each;" >> apt.conf
done
echo 'APT::Architecture "amd64"; APT::Architectures { "amd64"; };' >> apt.conf
export APT_CONFIG=$etc/apt.conf
echo 'deb [trusted=yes] file:/debian stable main' > sources.list
cp debian lists/_debian_dists_stable_main_binary-amd64_Packages
pgdg=lists/apt.postgresql.org_pub_repos_apt_dists_$VERSION_CODENAME-pgdg
cp pgdg ${pgdg}_main_binary-amd64_Packages
echo "Codename: $VERSION_CODENAME-pgdg" > ${pgdg}_Release
update() { :; }
policy() { apt-cache policy "$@"; }
get() { apt-get --allow-unauthenticated "$@"; }
"""


def stanzas(packages: str, last: str) -> str:
    """Expand the lines above into the format of apt's lists."""
    found = []
    for line in packages.splitlines():
        first, *fields = line.split("; ")
        name, version = first.split()
        found += [f"Package: {name}", f"Version: {version}", "Architecture: amd64", *fields, last]
    return "\n".join(found)


def install(home: Path, *packages: str) -> subprocess.CompletedProcess[str]:
    """Simulate an installation on a host that has all of `DEBIAN`, and ask for `postgresql`."""
    (home / "status").write_text(stanzas(DEBIAN, "Status: install ok installed\n"))
    for name, listed in (("debian", DEBIAN), ("pgdg", PGDG)):
        (home / name).write_text(stanzas(listed, "Filename: x.deb\nSize: 1\n"))
    script = f"{APT}{_render_shared_apt_script(RequiredPackages(packages))}\npolicy postgresql"
    return subprocess.run(["sh", "-c", script], cwd=home, capture_output=True, text=True)


def test_postgis_gets_the_libraries_that_pgdg_has_built_it_with(tmp_path: Path) -> None:
    done = install(tmp_path, "postgresql-18-postgis-3", "postgresql-18-h3")
    assert done.returncode == 0, done.stderr
    assert re.findall(r"^Remv (\S+)", done.stdout, re.MULTILINE) == ["libgeos-c1v5"]
    assert "Inst postgresql-18-postgis-3 " in done.stdout
    assert "Candidate: 15\n" in done.stdout


def test_no_other_package_is_removed(tmp_path: Path) -> None:
    done = install(tmp_path, "postgresql-18-rival")
    assert done.returncode != 0
    assert "remove is disabled" in done.stderr
