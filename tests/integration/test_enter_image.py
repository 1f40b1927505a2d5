"""An unprivileged user unpacks images with umoci, and runs commands in them.  Tests on hosts add the sandbox."""

import hashlib
import json
import os
import pwd
import shutil
import socket
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import pytest

from flightmode.model.app.app_paths import PROJECT_LINK
from flightmode.model.app.image_release import ARCHITECTURES, ImageLayer, ImageRelease
from flightmode.parts.app.machines import enter_image
from flightmode.parts.app.machines.image_access import ENTER_PROGRAM
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.release.image import unpack_image
from flightmode.remote.system_python import module_source_argv
from flightmode.store import codec
from tests.images import BUSYBOX, Compression, Entry, Files, compress, list_busybox_files, symlink, write_tar

pytestmark = [pytest.mark.integration, pytest.mark.slow]

USER = pwd.getpwnam("nobody") if os.getuid() == 0 else pwd.getpwuid(os.getuid())
AS_USER = {"user": USER.pw_uid, "group": USER.pw_gid, "extra_groups": []} if os.getuid() == 0 else {}
HERE = ARCHITECTURES[os.uname().machine]


@dataclass
class Machine:
    root: Path

    @property
    def release(self) -> Path:
        return self.root / "releases" / "a"

    def unpack(
        self, *layers: Files, compression: Compression = "gzip", spare_bytes: int = 0, **fields: object
    ) -> subprocess.CompletedProcess[str]:
        described = []
        for files in layers:
            tar = write_tar(files)
            content = compress(tar, compression)
            digest = hashlib.sha256(content).hexdigest()
            (self.root / "chunks" / digest).write_bytes(content)
            described.append(ImageLayer(hashlib.sha256(tar).hexdigest(), len(content), (digest,)))
        image = replace(ImageRelease("sample", HERE, tuple(described)), **fields)
        (self.root / "images" / "a").write_bytes(codec.dump(image))
        self.release.mkdir()
        os.chown(self.release, USER.pw_uid, USER.pw_gid)
        unpacking = unpack_image.Unpacking(
            str(self.root / "images" / "a"),
            str(self.root / "chunks"),
            ARCHITECTURES,
            0.0,
            [spare_bytes, spare_bytes],
            enter_image.ROOTFS,
            PROJECT_LINK,
            f"/var/lib/{USER.pw_name}",
            list(enter_image.SHARED_DIRECTORIES),
            list(enter_image.SHARED_FILES),
        )
        return self._run(*module_source_argv(unpack_image), json.dumps(asdict(unpacking)))

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        return self._run(str(self.root / "run"), str(self.release), command)

    def enter(self, mode: str, *words: str) -> subprocess.CompletedProcess[str]:
        return self._run(str(self.root / "enter-image"), mode, *words)

    def _run(self, *words: str) -> subprocess.CompletedProcess[str]:
        variables = {"PATH": "/usr/bin:/bin", "PORT": "8000", "TWO": "two words"}
        options = {"capture_output": True, "text": True, "timeout": 30, **AS_USER}
        return subprocess.run(words, cwd=self.release, env=variables, check=False, **options)


@pytest.fixture
def machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        root.chmod(0o755)
        for name in ("chunks", "images", "releases"):
            (root / name).mkdir()
        for name, text in (("run", RUN_SCRIPT), ("enter-image", ENTER_PROGRAM)):
            (root / name).write_text(text)
            (root / name).chmod(0o755)
        yield Machine(root)


@pytest.mark.parametrize("compression", ["gzip", "zstd", "none"])
def test_the_image_s_own_command_runs_with_its_settings(machine: Machine, compression: Compression) -> None:
    lower = {**list_busybox_files(), "srv/shop/old": "old", "app": symlink("/srv/shop")}
    upper = {"srv/shop/.wh.old": "", "srv/shop/start": Entry(b'#!/bin/sh\nexport BY=start\nexec "$@"')}
    script = 'echo "$BY $MODE $PORT $(pwd -P) $(ls) $(id -un) $PATH"'
    settings = {"entrypoint": ("./start",), "cmd": ("sh", "-c", script), "env": ("MODE=live", "PORT=80", "PATH=/bin")}
    unpacked = machine.unpack(lower, upper, compression=compression, workdir="/app", user="1234", **settings)
    assert unpacked.returncode == 0, unpacked.stderr
    assert machine.run("{cmd}").stdout == f"start live 8000 /srv/shop start {USER.pw_name} /bin\n"
    assert machine.run("printenv BY || env | grep ^BY").stdout.strip().endswith("start")
    assert (machine.release / PROJECT_LINK / "start").is_file()


def test_an_image_without_a_shell_takes_plain_commands(machine: Machine) -> None:
    machine.unpack({"usr/bin/printf": Entry(BUSYBOX.read_bytes())})
    assert machine.run("printf '<%s>' :$PORT \"$TWO\"").stdout == "<:8000><two words>"
    assert "the image has no shell" in machine.run("printf a | printf b").stderr
    assert "no program 'gunicorn'" in machine.run("gunicorn").stderr


@pytest.mark.parametrize("entrypoint", [("/serve",), ("sh", "/serve"), ("/bin/sh", "-c", "echo serving")])
def test_an_entrypoint_that_ignores_its_arguments_does_not_replace_a_command(
    machine: Machine, entrypoint: tuple[str, ...]
) -> None:
    machine.unpack({**list_busybox_files(), "serve": Entry(b"#!/bin/sh\necho serving")}, entrypoint=entrypoint)
    assert (machine.run("{cmd}").stdout, machine.run("echo migrating").stdout) == ("serving\n", "migrating\n")


def test_the_command_has_no_capability_and_gets_no_namespace(machine: Machine) -> None:
    machine.unpack(list_busybox_files())
    assert machine.run("grep CapEff /proc/self/status").stdout.split() == ["CapEff:", "0" * 16]
    for command in ("unshare -U true", "unshare -m true", "chroot /bin /busybox true"):
        assert "not permitted" in machine.run(command).stderr


def test_links_and_devices_reach_nothing_outside(machine: Machine) -> None:
    outside = machine.root / "outside"
    outside.mkdir()
    os.chown(outside, USER.pw_uid, USER.pw_gid)
    links = {name: symlink(str(outside)) for name in ("etc", "var", "proc", "door")}
    lower = {**list_busybox_files(), **links, "disk": Entry(kind=tarfile.BLKTYPE)}
    upper = {"door/through": "x", "../../../outside/up": "x"}
    assert machine.unpack(lower, upper, workdir="/door/../../..").returncode == 0
    assert list(outside.iterdir()) == []
    assert machine.run("test -b /disk").returncode == 1


def test_an_image_that_does_not_fit_is_given_up(machine: Machine) -> None:
    unpacked = machine.unpack(list_busybox_files(), spare_bytes=shutil.disk_usage(machine.root).total)
    assert (unpacked.returncode, "does not fit" in unpacked.stdout) == (1, True)


def test_another_architecture_is_refused_with_the_setting(machine: Machine) -> None:
    other = "arm64" if HERE == "amd64" else "amd64"
    assert f'platform = "linux/{HERE}"' in machine.unpack({"a": "a"}, architecture=other).stderr


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn shop:app --bind 127.0.0.1:$PORT",
        "a  '$PORT; b' \"${PORT}x $TWO\" x$TWO'y' '' $UNSET \"$UNSET\" --name=it\"'\"s",
    ],
)
def test_a_plain_command_is_split_as_bash_does(command: str) -> None:
    variables = {"PORT": "8000", "TWO": "two words"}
    printed = subprocess.check_output(["/bin/bash", "--norc", "-c", f"printf '%s\\0' {command}"], env=variables)
    assert enter_image.split_plain_command(command, variables) == printed.decode().split("\0")[:-1]


@pytest.mark.parametrize(
    "command", ["a; b", "a && b", "A=1 b", "cd x", "exec a", "a *.py", "a ${B:-c}", "a $(b)", "a > b", "a 'b", "a\\ b"]
)
def test_other_commands_need_a_shell(command: str) -> None:
    assert enter_image.split_plain_command(command, {}) is None


def test_layers_are_applied_as_the_specification_says(machine: Machine) -> None:
    lower = {
        "d/opaque/old": "",
        "d/gone/deep/file": "",
        "d/to-file/old": "",
        "d/to-directory": "",
        "d/kept/file": "",
        "d/link": symlink("kept"),
        "d/first": "old",
        "d/second": Entry(kind=tarfile.LNKTYPE, target="d/first"),
    }
    upper = {
        "d/opaque/+early": "",
        "d/opaque/.wh..wh..opq": "",
        "d/opaque/late": "",
        "d/.wh.gone": "",
        "d/.wh.link": "",
        "d/.wh.never": "",
        "d/to-file": "",
        "d/to-directory/": "",
        "d/to-directory/new": "",
        "d/first": "new",
    }
    repeated = {"d/again": "1"}
    unpacked = machine.unpack(list_busybox_files(), lower, {}, repeated, upper, {"d/again": "2"}, repeated, {})
    assert unpacked.returncode == 0, unpacked.stderr
    names = "again first kept/file opaque/+early opaque/late second to-directory/new to-file"
    assert machine.run("cd /d; find * ! -type d | sort").stdout.split() == names.split()
    assert machine.run("cat /d/again /d/first /d/second").stdout == "1newold"


def test_modes_that_root_ignores_stop_neither_the_unpacking_nor_the_build(machine: Machine) -> None:
    modes = {"./": 0o555, "etc/": 0o555, "etc/passwd": 0, "srv/": 0, "srv/shop/": 0o555, "srv/shop/static/": 0o555}
    closed = {path: Entry(mode=mode) for path, mode in modes.items()}
    unpacked = machine.unpack(list_busybox_files(), closed, {"srv/shop/late": ""}, workdir="/srv/shop")
    assert unpacked.returncode == 0, unpacked.stderr
    assert machine.run("touch static/site.css").returncode == 0


@pytest.mark.parametrize(
    "entrypoint",
    [
        ("",),
        ("/bin/sh", "-c"),
        ("/bin/sh", "-ec"),
        ("/bin/sh", "-c", 'exec "$@"'),
        ("/bin/sh", "-c", 'exec "$0" "$@"'),
        ("/bin/sh", "-c", 'exec "$@"', "--"),
        ("/bin/sh", "-ec", "echo serving"),
        ("/serve", "production"),
        ("env", "/serve"),
        ("/commented",),
        ("/wait", "database", "--"),
    ],
    ids=" ".join,
)
def test_a_command_runs_behind_any_form_of_entrypoint(machine: Machine, entrypoint: tuple[str, ...]) -> None:
    scripts = {
        "serve": Entry(b"#!/bin/sh\necho serving"),
        "commented": Entry(b'#!/bin/sh\n# exec "$@"\necho serving'),
        "wait": Entry(b'#!/bin/sh\nshift 2\nexec "$@"'),
    }
    machine.unpack({**list_busybox_files(), **scripts}, entrypoint=entrypoint)
    assert machine.enter("migrate", "echo 'a  b' c").stdout == "a  b c\n"
    assert machine.enter("words", "echo", "a  b", "c").stdout == "a  b c\n"


def test_an_entrypoint_of_one_empty_word_is_none(machine: Machine) -> None:
    machine.unpack(list_busybox_files(), entrypoint=("",), cmd=("echo", "serving"))
    assert machine.run("{cmd}").stdout == "serving\n"


@pytest.mark.parametrize(
    ("user", "env", "expected"),
    [
        ("", (), "/root/.local"),
        ("shop", (), "/home/shop/.local"),
        ("1000:1000", (), "/home/shop/.local"),
        ("", ("HOME=/home/shop",), "/home/shop/.local"),
        ("", ("PYTHONUSERBASE=/opt",), "/opt"),
        ("4321", (), ""),
    ],
)
def test_python_finds_what_pip_has_installed_for_the_image_s_user(
    machine: Machine, user: str, env: tuple[str, ...], expected: str
) -> None:
    users = "root:x:0:0::/root:/bin/sh\nshop:x:1000:1000::/home/shop:/bin/sh\n"
    files = {"etc/passwd": users, "root/.local/lib/python3.12/": "", "home/shop/.local/lib/python3.12/": ""}
    machine.unpack({**list_busybox_files(), **files}, user=user, env=env)
    assert machine.run("sh -c 'echo $PYTHONUSERBASE'").stdout == f"{expected}\n"


def test_the_journal_can_be_opened_as_dev_stdout(machine: Machine) -> None:
    machine.unpack({**list_busybox_files(), "error.log": symlink("/dev/stderr")})
    # A stop sends SIGTERM to each process of the unit, and what is written after that still belongs in the log.
    command = "trap '' TERM; echo 1; echo 2 >/error.log; kill 0; echo 3 >/dev/stdout; echo 4 >&2"
    journal, stream = socket.socketpair()
    with journal:
        with stream:
            words = [machine.root / "run", machine.release, command]
            streams = {"stdout": stream, "stderr": stream}
            subprocess.run(words, **streams, start_new_session=True, timeout=30, check=True, **AS_USER)
        journal.settimeout(30)
        with journal.makefile() as log:
            assert log.read().split() == ["1", "2", "3", "4"]
