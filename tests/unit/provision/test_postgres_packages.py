"""Runs the script that decides on PGDG, with shell functions in place of apt."""

import subprocess
from pathlib import Path

import pytest

from flightmode.provision.packages.install_postgres_packages import ADDRESS, RequiredPackages, _render_shared_apt_script

APT = """set -e
mkdir sources.list.d preferences.d keys bin
touch keys/pgdg.asc
printf '#!/bin/sh\\n[ "$4" != postgresql-15 ] || echo installed 15.1\\n' > bin/dpkg-query
chmod +x bin/dpkg-query
PATH=$PWD/bin:$PATH etc=$PWD keys=$PWD/keys dry= listed=$PWD/listed
update() { echo "$OWN" > "$listed"; [ -z "$(ls sources.list.d)" ] || echo "$PGDG" > "$listed"; }
policy() { sed -n "s/.*$1=\\([^ ]*\\).*/$1:\\n  Installed: (none)\\n  Candidate: \\1/p" "$listed"; }
get() { if [ "$1" = install ]; then echo "$*"; else echo "${THEIRS:+Release: $suite}"; fi; }
"""
NEEDS = RequiredPackages(("postgresql-15", "postgresql-18", "pgbackrest"), "2.55.1")
ALL = "postgresql-18=18.1 pgbackrest=2.55.1-1"


def run(home: Path, own: str, pgdg: str = ALL, theirs: str = "") -> tuple[str, list[str]]:
    """Return the last words of the script, and the files that it wrote."""
    variables = {"PATH": "/usr/bin:/bin", "OWN": own, "PGDG": pgdg, "THEIRS": theirs}
    argv = ["sh", "-c", APT + _render_shared_apt_script(NEEDS)]
    done = subprocess.run(argv, cwd=home, env=variables, capture_output=True, text=True)
    said = done.stdout.splitlines()[-1] if done.returncode == 0 else done.stderr
    return said, [path.read_text() for path in sorted(home.glob("*.d/*"))]


def test_a_host_whose_sources_have_everything_installs_only_what_is_missing(tmp_path: Path) -> None:
    said, files = run(tmp_path, ALL)
    assert said.endswith("--no-remove postgresql-18 pgbackrest")
    assert files == []


@pytest.mark.parametrize("own", ["pgbackrest=2.57", "postgresql-18=18.1 pgbackrest=2.45-1"])
def test_a_missing_server_or_an_old_pgbackrest_brings_pgdg(tmp_path: Path, own: str) -> None:
    said, (pin, source) = run(tmp_path, own)
    assert said.startswith("install ")
    assert f"URIs: {ADDRESS}\n" in source
    assert f"Signed-By: {tmp_path}/keys/pgdg.asc\n" in source
    others, ours = pin.split("\n\n")
    assert others.endswith("-pgdg\nPin-Priority: 100")
    assert " pgbackrest\n" in ours
    assert ours.endswith("-pgdg\nPin-Priority: 500\n")


@pytest.mark.slow
def test_what_pgdg_lacks_too_is_named(tmp_path: Path) -> None:
    said, _ = run(tmp_path, "", pgdg="pgbackrest=2.50")
    assert "no suitable postgresql-18 pgbackrest (it has 2.50)," in said


def test_the_user_s_own_pgdg_source_gets_no_second_entry(tmp_path: Path) -> None:
    said, files = run(tmp_path, "pgbackrest=2.57", theirs="yes")
    assert "no suitable postgresql-18," in said
    assert files == []
