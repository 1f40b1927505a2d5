"""A local apt archive that stands in for PGDG, the PostgreSQL project's repository.

It has PGDG's layout, a test key, and packages made from conda-forge's builds and Debian's.  Hosts
find it under PGDG's own address, so `provision` runs unchanged.  It offers PostgreSQL 18 to
Debian 12 and 13, and 15 to Debian 13.
"""

import hashlib
import shutil
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from email.utils import formatdate
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from chaos.programs import ROOT
from flightmode.provision.packages.install_postgres_packages import ADDRESS, KEYS
from hosts.commands import HostsFailed, run
from hosts.image import CACHE, SUITE, made_once, sources_of
from hosts.lab import Hosts
from hosts.private_apt import apt_options, prepare_empty_system, write_sources

MAJOR = 18
VECTOR = {15: "0.5.1", MAJOR: "0.8.1"}
"""conda-forge's newest pgvector for each major version."""
_MADE_AS = 4
_FOR_TRIXIE = (
    "postgresql-15",
    "postgresql-client-15",
    "postgresql-server-dev-15",
    "libicu72",
    "libldap-2.5-0",
    "libllvm14",
)
"""Debian 12's PostgreSQL, and those of its libraries that Debian 13 lacks.  It uses the C library
of Debian 13 there."""
_URL = urlsplit(ADDRESS)
_HOME = f"usr/lib/postgresql/{MAJOR}"
_POSTINST = f"""#!/bin/sh -e
. /usr/share/postgresql-common/maintscripts-functions
[ "$1" != configure ] || configure_version {MAJOR} "$2"
"""
"""As in the real package, it creates the cluster `main` unless the host forbids that."""


def archive() -> Path:
    """The directory with the archive and its keys.  The first call makes it, within a minute."""
    return made_once(CACHE, f"pgdg-{_MADE_AS}", _make)


@contextmanager
def pgdg(hosts: Hosts) -> Iterator[Callable[[str], None]]:
    """Serve the archive to these hosts.  Yields a function that prepares a replaced host too."""
    with served(hosts.entrance):

        def prepare(name: str) -> None:
            redirect(hosts.machines[name].root, hosts.entrance)
            trust(hosts.machines[name].root)

        for name in hosts.machines:
            prepare(name)
        yield prepare


@contextmanager
def served(address: str) -> Iterator[None]:
    """Serve the archive over HTTPS, on an address of this machine."""
    home, tls = archive(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(home / "tls.crt", home / "tls.key")
    with ThreadingHTTPServer((address, 443), partial(_Files, directory=home / "www")) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


class _Files(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"


def redirect(root: Path, address: str) -> None:
    """Make the system in `root` find PGDG at `address`, and accept our TLS certificate for it."""
    with (root / "etc/hosts").open("a") as names:
        names.write(f"{address} {_URL.hostname}\n")
    shutil.copy(archive() / "tls.crt", root / "etc/apt/pgdg.crt")
    setting = f'Acquire::https::{_URL.hostname}::CaInfo "/etc/apt/pgdg.crt";\n'
    (root / "etc/apt/apt.conf.d/90pgdg").write_text(setting)


def trust(root: Path) -> None:
    """Put the test key in the place of PGDG's, where no package overwrites it."""
    key = f"{KEYS}/{_URL.hostname}.asc"
    run("chroot", str(root), "dpkg-divert", "--local", "--no-rename", "--add", key)
    (root / KEYS[1:]).mkdir(parents=True, exist_ok=True)
    shutil.copy(archive() / "key.asc", root / key[1:])


def _make(draft: Path) -> None:
    top = draft / "www" / _URL.path[1:]
    pool = top / "pool/main"
    pool.mkdir(parents=True)
    with tempfile.TemporaryDirectory(dir=draft) as scratch:
        trees = Path(scratch)
        _server(trees, pool)
        _extensions(trees, pool)
        _from_debian(trees, pool)
        _for_trixie(trees, pool)
    _index(top, draft / "key.asc")
    subject = ("-subj", "/CN=test", "-addext", f"subjectAltName=DNS:{_URL.hostname}")
    files = ("-keyout", str(draft / "tls.key"), "-out", str(draft / "tls.crt"))
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-days",
        "3650",
        *subject,
        *files,
    )


def _conda(name: str) -> Path:
    if not (ROOT / name / ".complete").exists():
        raise HostsFailed(f"{name} is not installed; ./dev test --stories installs it")
    return ROOT / name


def _server(trees: Path, pool: Path) -> None:
    built, tree = _conda(f"postgresql-{MAJOR}"), trees / f"postgresql-{MAJOR}"
    unused = shutil.ignore_patterns("*.a", "man", "doc", "terminfo", "conda-meta")
    shutil.copytree(built, tree / _HOME, symlinks=True, ignore=unused)
    # The programs look for time zones where conda has installed them.
    links = {str(built)[1:]: _HOME, f"usr/share/postgresql/{MAJOR}": f"{_HOME}/share"}
    for link, target in links.items():
        (tree / link).parent.mkdir(parents=True)
        (tree / link).symlink_to(f"/{target}")
    (tree / "DEBIAN").mkdir()
    (tree / "DEBIAN/postinst").write_text(_POSTINST)
    (tree / "DEBIAN/postinst").chmod(0o755)
    _pack(tree, f"{MAJOR}.0", f"postgresql-common, locales, libpq5 (>= {MAJOR})", pool)
    # The pin must keep this one out.
    _pack(trees / "postgresql", f"{MAJOR}+999", tree.name, pool)


def _extensions(trees: Path, pool: Path) -> None:
    for major, version in VECTOR.items():
        built, tree = _conda(f"pgvector-{version}"), trees / f"postgresql-{major}-pgvector"
        share = f"{_HOME}/share" if major == MAJOR else f"usr/share/postgresql/{major}"
        _copy(built / "lib/vector.so", tree / f"usr/lib/postgresql/{major}/lib/vector.so")
        for each in built.glob("share/extension/vector*"):
            _copy(each, tree / share / "extension" / each.name)
        _pack(tree, version, f"postgresql-{major}", pool)
    # Not pg_cron, but a harmless library under its name: a preload that comes in a package.
    tree = trees / f"postgresql-{MAJOR}-cron"
    _copy(_conda(f"postgresql-{MAJOR}") / "lib/auth_delay.so", tree / _HOME / "lib/pg_cron.so")
    _pack(tree, "0", f"postgresql-{MAJOR}", pool)


def _from_debian(trees: Path, pool: Path) -> None:
    """Debian 13's pgBackRest runs on Debian 12.  libpq5 only gets the version that PGDG's has."""
    libraries = "libbz2-1.0, liblz4-1, libpq5, libssh2-1, libssl3, libxml2, libzstd1"
    _pack(unpacked(trees, "pgbackrest", "trixie"), "2.55.1", f"postgresql-common, {libraries}", pool)
    libraries = "libgssapi-krb5-2, libldap-2.5-0, libssl3"
    _pack(unpacked(trees, "libpq5", SUITE), f"{MAJOR}.0", libraries, pool)


def _for_trixie(trees: Path, pool: Path) -> None:
    """Fill Debian 13's pool.  conda-forge's server brings its libraries, so it runs there too."""
    to = pool.with_name("trixie")
    _download(trees / "apt", SUITE, _FOR_TRIXIE, to)
    shutil.copy(next(pool.glob(f"postgresql-{MAJOR}_*.deb")), to)
    libraries = "libgssapi-krb5-2, libldap2, libssl3t64"
    _pack(unpacked(trees / "trixie", "libpq5", "trixie"), f"{MAJOR}.0", libraries, to)


def unpacked(trees: Path, package: str, suite: str) -> Path:
    """Download a package of that Debian, and unpack it."""
    apt = trees / f"apt-{package}"
    _download(apt, suite, [f"{package}/{suite}"], apt)
    run("dpkg-deb", "-x", str(next(apt.glob("*.deb"))), str(trees / package))
    return trees / package


def unpacked_libraries(trees: Path, package: str, suite: str) -> Path:
    """Unpack into one tree all libraries that a package of that Debian needs.  Call it after `unpacked`."""
    apt = trees / f"apt-{package}"
    depends = subprocess.check_output(["dpkg-deb", "--field", next(apt.glob("*.deb")), "Depends"], text=True)
    names = [dependency.split()[0] for dependency in depends.split(",")]
    libraries = [name for name in names if name.startswith(("lib", "zlib"))]
    options = prepare_empty_system(apt)
    run("apt-get", "-qy", *options, "install", "--download-only", "--no-install-recommends", *libraries)
    for library in apt.glob("archives/*.deb"):
        run("dpkg-deb", "-x", str(library), str(trees / "libraries"))
    return trees / "libraries"


def _download(apt: Path, suite: str, packages: Sequence[str], to: Path) -> None:
    """Download packages of that Debian, with lists of their own in `apt`."""
    write_sources(apt, sources_of(suite))
    to.mkdir(exist_ok=True)
    for words in (["update", "--error-on=any"], ["download", *packages]):
        run("env", "-C", str(to), "apt-get", "-q", *apt_options(apt), *words)


def _copy(file: Path, to: Path) -> None:
    to.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(file, to)


def _pack(tree: Path, version: str, depends: str, pool: Path) -> None:
    fields = {
        "Package": tree.name,
        "Version": f"{version}-1.pgdg12+1",
        "Architecture": _architecture(),
        "Maintainer": "Flightmode's tests",
        "Depends": depends,
        "Description": "for tests only",
    }
    (tree / "DEBIAN").mkdir(parents=True, exist_ok=True)
    (tree / "DEBIAN/control").write_text(_stanza(fields))
    run("dpkg-deb", "--root-owner-group", "-Zzstd", "-z1", "--build", str(tree), str(pool))


def _listed(top: Path, suite: str, pool: str) -> bytes:
    """Write the list of a suite's packages, and return its release file."""
    name = f"main/binary-{_architecture()}/Packages"
    listed = b""
    for each in sorted(top.glob(f"pool/{pool}/*.deb")):
        content = each.read_bytes()
        where = {"Filename": each.relative_to(top), "Size": len(content)}
        listed += subprocess.check_output(["dpkg-deb", "--field", each])
        listed += f"{_stanza(where)}SHA256: {hashlib.sha256(content).hexdigest()}\n\n".encode()
    home = top / "dists" / suite
    (home / name).parent.mkdir(parents=True)
    (home / name).write_bytes(listed)
    release = {
        "Origin": _URL.hostname,
        "Suite": suite,
        "Codename": suite,
        "Date": formatdate(usegmt=True),
        "Architectures": _architecture(),
        "Components": "main",
        "SHA256": f"\n {hashlib.sha256(listed).hexdigest()} {len(listed)} {name}",
    }
    return _stanza(release).encode()


def _index(top: Path, public_key: Path) -> None:
    """Write the lists of packages, and sign them with a new key."""
    with tempfile.TemporaryDirectory() as keys:
        gpg = ("gpg", "--homedir", keys, "--batch", "--passphrase", "")
        try:
            run(*gpg, "--quick-generate-key", "Flightmode's tests", "rsa2048", "sign", "never")
            run(*gpg, "--armor", "--output", str(public_key), "--export")
            for suite, pool in ((f"{SUITE}-pgdg", "main"), ("trixie-pgdg", "trixie")):
                signed = ("--output", str(top / "dists" / suite / "InRelease"), "--clearsign")
                run(*gpg, *signed, stdin=_listed(top, suite, pool))
        finally:
            run("gpgconf", "--homedir", keys, "--kill", "all")


def _stanza(fields: Mapping[str, object]) -> str:
    return "".join(f"{name}: {value}\n" for name, value in fields.items())


def _architecture() -> str:
    return subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
