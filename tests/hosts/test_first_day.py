"""A new user's first day, on the newest systems: from a wheel to HTTPS, and through the loss of a machine.

Nobody has Rust, the key has a passphrase, and the commands print what they print for users.
"""

import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.provision.commands.symlink_safe_commands import render_make_directory
from flightmode.provision.desired.desired_state import Ownership
from hosts.image import image_with_packages
from hosts.like_ubuntu import image_like_ubuntu
from hosts.machine import Disk
from hosts.pgdg import pgdg
from tests.hosts.hats_project import PAGE, PROJECT, describe_project, read_style_path
from tests.hosts.machines import NODES, missing
from tests.hosts.new_laptop import NewLaptop, install_laptop, unlocked_key
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import ENTRIES, GENEROUS_S, Shop, lab_of
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.long,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

ADD_SUDO_USER = """set -e
command -v sudo || {{ apt-get -q update && apt-get -q -y --no-install-recommends install sudo; }}
useradd --create-home --shell /bin/bash {user}
echo '{user} ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/90-cloud-init-users
"""
# The lab's own login needs port 22.
MOVE_UBUNTU_TO_2222 = """set -e
printf 'Port 22\\nPort 2222\\nMatch LocalPort 22\\nDenyUsers ubuntu\\n' >> /etc/ssh/sshd_config
systemctl restart ssh
"""
FALSE_ALARMS = ("(?<!if your site )fails", "HTTP 503", "FM626", "FM661", "systemctl", "Traceback", "Warning:")
"""A command that succeeds on a healthy cluster prints none of these."""
ALL_NOTICE_S = 60.0
"""By then, each part of the cluster has noticed that a machine is off."""


@pytest.fixture
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NewLaptop]:
    """Each story gets its own, because a used one has the hosts' binaries in its cache."""
    made = install_laptop(tmp_path_factory.mktemp("laptop"))
    with unlocked_key(made):
        yield made


@contextmanager
def rented(laptop: NewLaptop, image: Path, python: str) -> Iterator[Shop]:
    """Boot three hosts without any Flightmode, and commit the project."""
    disks = dict.fromkeys(NODES, Disk((make_wheels_layer(python), image), syncs=False))
    with lab_of(PAGE, disks, laptop.environment, (), 90 * 86400) as site:
        commit(site.me.home.with_name("hats"), PROJECT)
        yield replace(site, me=replace(site.me, program=laptop.program))


def admit(site: Shop, laptop: NewLaptop, machine: str, user: str) -> None:
    """Let the laptop's key log in as that user, and as no other."""
    if user != "root":
        site.me.hosts.ssh(machine, ADD_SUDO_USER.format(user=user), within_s=400)
    key = laptop.key.with_suffix(".pub").read_text().strip()
    site.me.hosts.ssh(machine, f"runuser -l {user} -c 'mkdir -p -m 700 .ssh; echo {key} >> .ssh/authorized_keys'")


def describe_three_logins(site: Shop, laptop: NewLaptop) -> None:
    for machine, user in (("ams", "debian"), ("fra", "ubuntu"), ("wit", "root")):
        admit(site, laptop, machine, user)
    site.me.hosts.ssh("fra", MOVE_UBUNTU_TO_2222)
    laptop.write_ssh_config(f"Host amsterdam\n  HostName {site.address('ams')}\n  User debian\n")
    words = ["--database=ams=amsterdam", f"--database=fra=ubuntu@{site.address('fra')}:2222"]
    words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={laptop.key}"]
    describe_project(site, site.me.home.with_name("hats"), *words)


def describe_ubuntu(site: Shop, laptop: NewLaptop) -> None:
    for machine in NODES:
        admit(site, laptop, machine, "ubuntu")
    words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    words += [f"--witness=wit={site.address('wit')}", "--ssh-user=ubuntu"]
    describe_project(site, site.me.home.with_name("hats"), *words)


def type_calmly(site: Shop, *words: str) -> str:
    """Run a command that must succeed, and must name no fault."""
    said = site.me.does(*words, within_s=1200).out
    assert [each for each in FALSE_ALARMS if re.search(each, said)] == [], said
    return said


def provision(site: Shop) -> None:
    said = type_calmly(site, "provision")
    assert "the cluster is healthy" in said
    assert "your site is not up yet" in said
    assert "nothing is deployed yet" in said
    assert re.search(r"using /\S+manylinux\S+\.whl", said)
    assert "compiling" not in said
    assert site.sql("SHOW server_version_num", "postgres")[0].startswith("18")
    for name in NODES:
        site.me.hosts.ssh(name, "! command -v cargo rustc")


def deploy(site: Shop) -> None:
    ending = type_calmly(site, "deploy").partition("Still missing for a flight")[2]
    assert "[backup]" in ending
    assert "people add owner" in ending


def reach_https(site: Shop) -> None:
    type_calmly(site, "entry", "--wait")
    assert site.get("fra", read_style_path(site))[2] == "one"
    type_calmly(site, "status")
    assert "nothing to do" in type_calmly(site, "provision")


def deploy_again(site: Shop) -> None:
    commit(site.me.home.with_name("hats"), {"assets/app.css": "two"})
    assert "Still missing" not in type_calmly(site, "deploy")
    assert site.get("fra", read_style_path(site))[2] == "two"


def run_and_read_logs(site: Shop) -> None:
    me = site.me
    for name in ENTRIES:
        ran = me.types("run", f"--config={me.toml}", f"--machine={name}", "--", "python", "manage.py", "showmigrations")
        assert (ran.status, "[X] 0001_initial" in ran.out) == (0, True)
        argv, data = [*me.program, "run", f"--config={me.toml}", f"--machine={name}", "--", "cat"], os.urandom(2 << 20)
        piped = subprocess.run(argv, input=data, stdout=subprocess.PIPE, env=me.environment, timeout=GENEROUS_S)
        assert (piped.returncode, piped.stdout == data) == (0, True)
    started = [line for line in me.does("logs", "--app").out.splitlines() if "Starting gunicorn" in line]
    assert all(any(name in line for line in started) for name in ENTRIES)
    assert "ready to accept" in me.does("logs", "--postgres", "--since=1h").out


def run_on_a_terminal(site: Shop) -> None:
    """sudo puts a terminal of its own in between."""
    me, (ours, theirs) = site.me, os.openpty()
    argv = ["setsid", "--ctty", *me.program, "run", f"--config={me.toml}", "--", "sh", "-c", "tty && exit 7"]
    with open(ours, "rb", buffering=0) as screen, open(theirs, "wb") as terminal:
        ran = subprocess.run(argv, stdin=terminal, stdout=terminal, env=me.environment, timeout=GENEROUS_S)
        assert ran.returncode == 7
        assert b"/dev/pts/" in screen.read(4096)


def ask_preflight(site: Shop) -> None:
    ran = site.me.types("preflight", f"--config={site.me.toml}")
    assert (ran.status, "NO-GO" in ran.out) == (1, True)
    assert "people add owner" in ran.out
    assert "no steward" not in ran.out
    assert "systemctl" not in ran.out


def list_findings(status: str) -> set[str]:
    return set(re.findall(r"(?m)^ *- .*", re.sub(r"\d+%", "some", status)))


def lose_the_primary(site: Shop) -> None:
    me, lost = site.me, site.me.primary
    (other,) = set(ENTRIES) - {lost}
    site.sql("CREATE TABLE sold AS SELECT 'bowler' AS hat", "postgres")
    before = list_findings(me.does("status").out)
    me.hosts.cut_power(lost)
    cut_s = time.monotonic()
    me.until_another_leads(lost)
    until_blocking(lambda: site.published() == {site.address(other)}, "DNS drops the machine", GENEROUS_S)
    read_style_path(site, (other,))
    assert site.sql("TABLE sold", "postgres") == ["bowler"]
    while True:
        said = me.types("status", f"--config={me.toml}").out
        assert "systemctl" not in said
        if time.monotonic() > cut_s + ALL_NOTICE_S:
            break
    assert len(list_findings(said) - before) == 1
    assert "Start it in your provider's console" in said


def switch_it_on(site: Shop) -> None:
    site.me.hosts.boot()
    site.me.until_whole(2 * GENEROUS_S)
    until_blocking(lambda: site.published() == set(map(site.address, ENTRIES)), "DNS has both", 3 * GENEROUS_S)
    read_style_path(site)


def check_memory_limits(site: Shop) -> None:
    """A standby's server gets a limit, but the process that replays WAL has none."""
    (standby,) = set(ENTRIES) - {site.me.primary}
    has_limit = "grep '^Max data size  *[0-9]' /proc/$(pgrep -ox postgres)/limits"
    site.me.hosts.until_true(standby, has_limit, within_s=GENEROUS_S)
    site.me.hosts.ssh(standby, "grep '^Max data size  *unlimited' /proc/$(pgrep -f '^postgres:.* startup')/limits")


def change_a_login(site: Shop) -> None:
    site.me.hosts.ssh("ams", "cat /home/debian/.ssh/authorized_keys >> /root/.ssh/authorized_keys")
    site.me.edits('\nssh_user = "debian"', '\nssh_user = "root"')
    plan = site.me.does("provision", "--plan").out
    assert set(re.findall(r"/etc/[\w./-]+", plan)) == {"/etc/flightmode/ssh-logins.json"}
    assert "restart" not in plan


def give_away_a_linked_directory(site: Shop) -> None:
    """The owner may have moved one of our directories to another disk."""
    make = render_make_directory("/srv/link", Ownership(mode=0o700, owner="daemon:daemon"))
    said = site.me.hosts.ssh("wit", f"mkdir /srv/disk && ln -s disk /srv/link && {make} && stat -c %U /srv/disk")
    assert said == "daemon\n"


def check_ubuntu_s_programs(site: Shop) -> None:
    """No installation has brought GNU's programs back, and unstable still has Ubuntu's Python."""
    for name in NODES:
        said = site.me.hosts.ssh(name, "sudo --version 2>&1; stat --version; python3 --version")
        print(said)
        assert all(each in said for each in ("sudo-rs", "uutils", "Python 3.14"))


DAY = (
    provision,
    deploy,
    reach_https,
    deploy_again,
    run_and_read_logs,
    run_on_a_terminal,
    ask_preflight,
    lose_the_primary,
    switch_it_on,
    check_memory_limits,
)


def test_debian_13_with_postgres_18_and_three_logins(laptop: NewLaptop) -> None:
    with rented(laptop, image_with_packages(suite="trixie"), "3.13") as site, pgdg(site.me.hosts):
        describe_three_logins(site, laptop)
        for step in (*DAY, change_a_login):
            step(site)


def test_sudo_rs_the_rust_coreutils_and_python_3_14(laptop: NewLaptop) -> None:
    with rented(laptop, image_like_ubuntu(), "3.14") as site:
        describe_ubuntu(site, laptop)
        for step in (*DAY, give_away_a_linked_directory, check_ubuntu_s_programs):
            step(site)
