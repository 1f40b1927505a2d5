"""Tests what `provision` does for `proxy.socket_dir`.  The scripts run for real."""

import shutil
import socket
import stat
import subprocess
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.provision.commands.restart_commands import takeover_or_restart_command
from flightmode.provision.desired.desired_state import PROXY, PROXY_SOCKET, UNITS, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import TAKEOVER, ProvisionStep, plan_host_steps
from flightmode.provision.steps.proxy_socket_dir import (
    AT_BOOT,
    SCRIPT,
    render_socket_dir_script,
    render_tmpfiles_config,
)
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.golden import ENTRY, bundle, hosts
from tests.unit.provision.plan_setup import NOW_S, RELEASE, TEXT, done
from tests.unit.provision.steps.proxy_socket_dir_setup import USER, as_root, room

__all__ = ["room"]

WITHOUT = f'{TEXT}[entry]\n{ENTRY}machines = ["ams", "web"]\n'


def toml(directory: str = "/run/flightmode-proxy") -> str:
    return f'{WITHOUT}[proxy]\nsocket_dir = "{directory}"\n'


def text(host: DesiredHost, path: str) -> str:
    return "".join(file.content.decode() for file in host.files if file.path == path)


def steps(before: str, after: str) -> tuple[ProvisionStep, ...]:
    config, want = hosts(after)
    return plan_host_steps(config, want["web"], done(hosts(before)[1]["web"]), RELEASE, NOW_S).steps


@pytest.mark.parametrize(("name", "user"), [("web", "flightmode"), ("ams", "flightmode-pooler")])
def test_a_host_with_a_proxy_gets_the_directory_at_boot_and_keeps_it(name: str, user: str) -> None:
    host = hosts(toml())[1][name]
    assert f'd "/run/flightmode-proxy" :0755 :{user} :{user} -\n' in text(host, AT_BOOT)
    assert f"dir=/run/flightmode-proxy\nuser={user}\n" in text(host, SCRIPT)
    assert text(host, f"{UNITS}/{PROXY}").endswith(
        f"[Service]\nExecStartPre=-+/bin/sh {SCRIPT}\nRuntimeDirectoryPreserve=yes\n"
    )
    listens = "ListenStream=/run/flightmode-proxy/.s.PGSQL.6432\nSocketMode=0666\n"
    assert listens in text(host, f"{UNITS}/{PROXY_SOCKET}")
    commands = "".join(step.command for step in plan_uninstall(host).steps)
    assert AT_BOOT in commands
    assert "/run/flightmode-proxy" not in commands


def test_the_directory_is_made_before_any_file_is_written_and_no_client_is_dropped() -> None:
    planned = steps(WITHOUT, toml())
    makes = next(at for at, step in enumerate(planned) if b"mkdir -p" in step.stdin)
    assert planned[makes].command == "sh"
    assert not any(step.files for step in planned[:makes])
    (takeover,) = (step for step in planned if step.title == TAKEOVER)
    assert "systemctl restart" not in takeover.command


def test_without_the_setting_or_a_proxy_the_files_go() -> None:
    for host in (hosts(WITHOUT)[1]["web"], hosts(toml())[1]["fra"]):
        assert {SCRIPT, AT_BOOT} <= set(host.unwanted)
        assert not text(host, SCRIPT)


def test_the_run_directory_of_a_node_stays_private() -> None:
    assert not text(hosts(toml("/run/flightmode"))[1]["ams"], AT_BOOT)
    below = hosts(toml("/run/flightmode/proxy"))[1]["ams"]
    assert 'd "/run/flightmode" :0700 :postgres' in text(below, AT_BOOT)
    assert '-m 0700 -o "$user" /run/flightmode\n' in text(below, SCRIPT)


def test_systemd_does_not_hold_a_socket_whose_path_it_would_rewrite() -> None:
    assert "PGSQL" not in text(hosts(toml("/var/run/x"))[1]["web"], f"{UNITS}/{PROXY_SOCKET}")


def test_a_relative_path_starts_at_the_toml_of_the_host(tmp_path: Path) -> None:
    config = parse_config(toml("sockets"), name="it", base=tmp_path)
    assert build_desired_host(config, "web", bundle(toml("sockets"))).proxy_writes == "/etc/flightmode/sockets"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("directory", "line"),
    [
        ("/tmp/s", "PrivateTmp=no"),
        ("/home/s", "ProtectHome=no"),
        ("/etc/s", "ReadWritePaths=-/etc/s"),
    ],
)
def test_the_sandbox_opens_for_the_directory(directory: str, line: str) -> None:
    assert text(hosts(toml(directory))[1]["web"], f"{UNITS}/{PROXY}").endswith(f"{line}\n")
    commands = [step.command for step in steps(WITHOUT, toml(directory))]
    assert takeover_or_restart_command(directory) in commands


@pytest.mark.parametrize(("name", "does"), [(".", "systemctl reload"), ("hidden", "systemctl restart")])
def test_only_a_proxy_that_lacks_the_directory_is_restarted(tmp_path: Path, name: str, does: str) -> None:
    fakes = """systemctl() { if [ "$1" = show ]; then echo $$; else echo "systemctl $1"; fi; }
timeout() { :; }
"""
    argv = ["sh", "-c", fakes + takeover_or_restart_command(str(tmp_path / name))]
    assert subprocess.run(argv, capture_output=True, text=True, check=True).stdout == f"{does}\n"


def run(directory: Path, *private: Path, former: str = "", loaded: str = USER) -> str:
    """Run the script as `provision` does, and return its complaint."""
    given = f"PATH=$PATH:/usr/sbin; umask 077; systemctl() {{ echo {loaded}; }}\n"
    given += render_socket_dir_script(directory / ".s.PGSQL.1", USER, private, former)
    ran = subprocess.run(["sh"], input=given, capture_output=True, text=True, check=False)
    assert (ran.returncode == 0) == (not ran.stderr)
    return ran.stderr


def rights(path: Path) -> tuple[str, int]:
    return path.owner(), stat.S_IMODE(path.stat().st_mode)


@pytest.mark.slow
@as_root
def test_the_script_creates_a_directory_or_takes_over_an_empty_one(room: Path) -> None:
    new, of_docker = room / "run/it's $new/s", room / "docker"
    assert run(new, room / "run") == ""
    assert (rights(room / "run"), rights(new)) == ((USER, 0o700), (USER, 0o755))
    of_docker.mkdir()
    inode = of_docker.stat().st_ino
    assert run(of_docker) == ""
    assert (rights(of_docker), of_docker.stat().st_ino) == ((USER, 0o755), inode)


@as_root
def test_the_script_changes_no_directory_of_others(room: Path) -> None:
    (room / "empty").mkdir()
    (room / "link").symlink_to("empty")
    assert "the user daemon can't write there" in run(room)
    assert "can't write there" in run(room / "link")
    assert "too long" in run(room / ("x" * 99))
    (room / "empty").chmod(0o1777)
    assert run(room / "empty") == ""
    assert (rights(room), rights(room / "empty")) == (("root", 0o755), ("root", 0o1777))


@pytest.mark.slow
@as_root
def test_the_script_opens_what_an_older_proxy_has_used_and_nothing_behind_a_link(
    room: Path,
) -> None:
    used, closed = room / "used", room / "closed"
    (closed / "empty").mkdir(parents=True)
    used.mkdir()
    (used / "link").symlink_to(closed)
    with socket.socket(socket.AF_UNIX) as old:
        old.bind(str(used / ".s.PGSQL.1"))
    for each in (used, used / ".s.PGSQL.1"):
        shutil.chown(each, "bin")
    assert run(used, former="bin") == ""
    assert (rights(used), (used / ".s.PGSQL.1").owner()) == (("bin", 0o775), USER)
    for name in ("empty", "new"):
        assert "leads through a link" in run(used / "link" / name, former="bin")
    assert [each.owner() for each in closed.iterdir()] == ["root"]


def may_use(user: str, group: str, right: str, path: Path) -> bool:
    who = ["setpriv", "--reuid", user, "--regid", group, "--clear-groups"]
    return subprocess.run([*who, "sh", "-c", 'test "$@"', "-", right, path], check=False).returncode == 0


@pytest.mark.slow
@as_root
def test_the_old_proxy_keeps_its_directory_until_the_new_unit_is_loaded(room: Path) -> None:
    with socket.socket(socket.AF_UNIX) as old:
        old.bind(str(room / ".s.PGSQL.1"))
    for each in (room, room / ".s.PGSQL.1"):
        shutil.chown(each, "bin", "bin")
    for loaded in ("bin", USER):
        assert run(room, former="bin", loaded=loaded) == ""
        assert (rights(room), (room / ".s.PGSQL.1").owner()) == ((loaded, 0o755), loaded)


@pytest.mark.slow
@as_root
def test_the_proxy_gets_through_private_directories_and_the_clients_keep_their_group(
    room: Path,
) -> None:
    inner = room / "sockets"
    inner.mkdir()
    for each in (room, inner):
        shutil.chown(each, "bin", "sys")
        each.chmod(0o750)
    assert run(inner, former="bin", loaded="bin") == ""
    assert may_use(USER, USER, "-w", inner)
    assert not may_use(USER, USER, "-r", room)
    assert may_use("bin", "bin", "-w", inner)
    assert [may_use("sys", "sys", right, inner) for right in ("-x", "-w")] == [True, False]
    assert not may_use("nobody", "nogroup", "-x", room)


@as_root
@pytest.mark.skipif(shutil.which("systemd-tmpfiles") is None, reason="needs systemd-tmpfiles")
def test_a_boot_creates_the_directory_and_changes_no_existing_one(room: Path) -> None:
    new = room / 'run/100% "new"'
    given = render_tmpfiles_config(new, USER, [room / "run"]) + render_tmpfiles_config(room, USER)
    subprocess.run(["systemd-tmpfiles", "--create", "-"], input=given, text=True, check=True)
    assert (rights(room / "run"), rights(new)) == ((USER, 0o700), (USER, 0o755))
    assert rights(room) == ("root", 0o755)
