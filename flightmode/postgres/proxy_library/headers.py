"""Finds the C headers of a PostgreSQL, and fetches those of one that came from apt.

The packages are only unpacked.  Installing postgresql-server-dev-N would add clang, and could upgrade the server.
"""

import hashlib
import os
import re
import shutil
import tempfile
from pathlib import Path
from typing import Final

from flightmode.postgres.proxy_library.failure import LibraryBuildFailed
from flightmode.postgres.proxy_library.installation import PostgresInstallation, run_tool
from flightmode.process import durable_write

_FROM_APT: Final = re.compile(r"\(PostgreSQL\) (?P<major>\d+)\S* \((?:Debian|Ubuntu) (?P<package_version>[^)]+)\)")
# The server's headers include theirs.
_OTHER_PACKAGES: Final = ("libssl-dev", "krb5-multidev")


def find_header_dirs(postgres: PostgresInstallation, cache: Path) -> list[Path]:
    """Return the directories that the compiler must search.  Raises LibraryBuildFailed.

    Fetched headers stay in `cache`, whose lock the caller holds.
    """
    packaged = _FROM_APT.search(postgres.version)
    if packaged is None:
        if not (postgres.server_include_dir / "postgres.h").exists():
            problem = f"the PostgreSQL in {postgres.bin_dir} has no C headers in {postgres.server_include_dir}"
            raise LibraryBuildFailed(problem, hint="flightmode explain FM676")
        return [postgres.server_include_dir, postgres.include_dir, _write_xlocale_header(cache)]
    home = cache / f"headers-{hashlib.sha256(postgres.version.encode()).hexdigest()[:16]}"
    if not home.exists():
        _fetch_headers(f"postgresql-server-dev-{packaged['major']}", packaged["package_version"], home)
    return [home / "postgresql" / packaged["major"] / "server", home, home / "mit-krb5", *home.glob("*-linux-*")]


def _write_xlocale_header(cache: Path) -> Path:
    """A server that was built with an old glibc, as conda's is, includes a header that glibc has since dropped."""
    home = cache / "xlocale"
    home.mkdir(mode=0o700, exist_ok=True)
    (home / "xlocale.h").write_text("#include <locale.h>\n")
    return home


def _fetch_headers(package: str, version: str, home: Path) -> None:
    with tempfile.TemporaryDirectory(dir=home.parent) as name:
        work = Path(name)
        work.chmod(0o755)
        (work / "debs").mkdir(mode=0o700)
        if os.geteuid() == 0:
            # apt talks to the mirror as this user, but only if that user may write the files.
            shutil.chown(work / "debs", "_apt")
        try:
            run_tool("apt-get", "download", "-q", f"{package}={version}", *_OTHER_PACKAGES, cwd=work / "debs")
        except LibraryBuildFailed:
            _download_with_new_lists(package, version, work)
        for archive in work.glob("debs/*.deb"):
            run_tool("dpkg-deb", "--extract", archive, work / "unpacked")
        run_tool("sync", "-f", work)
        durable_write.rename(work / "unpacked/usr/include", home)


def _download_with_new_lists(package: str, version: str, work: Path) -> None:
    """Use lists of our own, which need neither root nor apt's lock."""
    (work / "lists/partial").mkdir(parents=True)
    (work / "lists").chmod(0o755)
    # The machine's hooks must not take this for a refresh of its own lists.
    (work / "apt.conf").write_text(f'Dir::State::Lists "{work}/lists";\nDir::Cache "{work}";\n#clear APT::Update;\n')
    own = ("-c", work / "apt.conf")
    try:
        run_tool("apt-get", *own, "update", "-q")
    except LibraryBuildFailed:
        # One dead source fails the update, although the others have their lists.
        if not run_tool("apt-cache", *own, "madison", package).strip():
            raise
    # A mirror drops old minor versions.  PostgreSQL keeps its binary interface within a major version.
    is_offered = version in run_tool("apt-cache", *own, "madison", package).split()
    wanted = f"{package}={version}" if is_offered else package
    run_tool("apt-get", *own, "download", "-q", wanted, *_OTHER_PACKAGES, cwd=work / "debs")
