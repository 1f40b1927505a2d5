"""Machines as Ubuntu sets them up: ufw, needrestart, unattended-upgrades, and a login with sudo.

They run Debian, with these programs configured to do the most that they can.
"""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from flightmode.provision.packages.block_automatic_restarts import AFTER_APT, APT, NEEDRESTART
from tests.hosts.machines import APP, MACHINES, NODES, Founder, acknowledged, founder, missing, told, writing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

# Without Debian's sources, apt is fast, and offers only the updates of `PUBLISH`.
# That has no libc6-dev, whose old version would hold libc6 back.
WITHOUT_DEBIAN = "NEEDRESTART_SUSPEND=1 apt-get -q -y remove libc6-dev && mv /etc/apt/sources.list /root/"
SET_UP = """set -e
export DEBIAN_FRONTEND=noninteractive
apt-get -q update
apt-get -q -y --no-install-recommends install sudo ufw needrestart unattended-upgrades
echo '$nrconf{restart} = "a";' > /etc/needrestart/conf.d/automatic.conf
cat > /etc/apt/apt.conf.d/52own <<'END'
Unattended-Upgrade::Origins-Pattern { "label=Story-Security"; };
Unattended-Upgrade::Automatic-Reboot "true";
Unattended-Upgrade::MinimalSteps "false";
END
useradd --create-home --shell /bin/bash --groups sudo ubuntu
chmod 750 /home/ubuntu
cp -r /root/.ssh /home/ubuntu/
chown -R ubuntu: /home/ubuntu/.ssh
ufw allow 22/tcp
ufw deny 5432
ufw allow 8008/tcp comment 'my own'
ufw --force enable
"""
NO_PASSWORD = "echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/zz-flightmode"

# The real packages with their own scripts, under a higher version.
PUBLISH = """set -e
apt-get -q update
mkdir /srv/apt
cd /srv/apt
for name in libc6 etcd-server postgresql-15; do
    apt-get -q download "$name"
    dpkg-deb --raw-extract "$name"_*.deb tree
    rm "$name"_*.deb
    sed -i 's/^Version: .*/&+story1/' tree/DEBIAN/control
    dpkg-deb --build -Znone tree "$name.deb"
    cat tree/DEBIAN/control
    echo "Filename: ./$name.deb"
    echo "Size: $(stat -c %s "$name.deb")"
    echo "SHA256: $(sha256sum "$name.deb" | cut -d' ' -f1)"
    echo
    rm -r tree
done | grep -E '^([A-Z][A-Za-z0-9-]*: |$)' | grep -v '^Get:' > Packages
printf 'Label: Story-Security\\nDate: %s\\nSHA256:\\n %s %s Packages\\n' "$(date -Ru)" \
    "$(sha256sum Packages | cut -d' ' -f1)" "$(stat -c %s Packages)" > Release
"""
NIGHTLY = """set -e
echo 'deb [trusted=yes] file:/srv/apt ./' > /etc/apt/sources.list
apt-get -q update
unattended-upgrade --verbose 2>&1
"""
UPDATED = "dpkg-query -W libc6 etcd-server postgresql-15 | grep story1 | cut -f1 | cut -d: -f1"
STARTS = "systemctl show --property=Id,MainPID,InvocationID 'flightmode-*.service' | sort"
RULES = "ufw show added"


def on_all(me: Founder, command: str, names: tuple[str, ...] = MACHINES) -> dict[str, str]:
    """Run a command on these machines at the same time, as their timers would."""
    with ThreadPoolExecutor(len(names)) as threads:
        said = threads.map(lambda name: me.hosts.ssh(name, command, within_s=400), names)
        return dict(zip(names, said, strict=True))


def set_up(me: Founder) -> None:
    me.hosts.ssh("ams", PUBLISH, within_s=300)
    archive = me.hosts.machines["ams"].root / "srv/apt"
    for name in MACHINES[1:]:
        shutil.copytree(archive, me.hosts.machines[name].root / "srv/apt")
    on_all(me, SET_UP)


def provision_with_sudo(me: Founder) -> None:
    me.begins("--ssh-user", "ubuntu")
    refused = me.types("provision", "--config", str(me.toml))
    assert (refused.status, "FM835" in refused.out) == (77, True), refused.out
    on_all(me, NO_PASSWORD)
    assert "the cluster is healthy" in me.does("provision").out
    on_all(me, WITHOUT_DEBIAN)
    assert "nothing to do" in me.does("provision").out
    print(me.hosts.ssh("ams", "ufw status"))


def the_night_restarts_nothing(me: Founder) -> None:
    me.hosts.ssh(APP, "touch /run/reboot-required")
    before = on_all(me, STARTS)
    print(on_all(me, NIGHTLY)["ams"])
    for name, updated in on_all(me, UPDATED).items():
        unused = [] if name in ("ams", "fra") else ["postgresql-15"]
        assert updated.split() == ["etcd-server", "libc6", *unused], name
    assert on_all(me, STARTS) == before
    me.hosts.ssh(APP, "test -e /run/reboot-required && test ! -e /run/systemd/shutdown/scheduled")


def the_operator_is_told_and_restarts(me: Founder) -> None:
    def due(status: dict[str, list[str]]) -> int:
        return sum("needs a restart" in each for each in status.get("updates_due", ()))

    me.until(lambda status: due(status) == len(NODES), "all nodes to report it", 200.0)
    shown = me.does("status").out
    assert "ams needs a restart after an update: etcd, PostgreSQL, agent" in shown
    assert "flightmode upgrade --system" in shown
    assert "wit needs a restart" in me.types("preflight", "--config", str(me.toml)).out
    me.does("upgrade", "--system")
    assert "postgresql-15" in me.hosts.ssh("ams", UPDATED)


def without_our_file_the_primary_restarts(me: Founder) -> None:
    primary, fence = me.primary, "systemctl show --property=MainPID flightmode-fence.service"
    before = me.hosts.ssh(primary, fence)
    again = "DEBIAN_FRONTEND=noninteractive apt-get -q -y install --reinstall libc6 2>&1"
    print(me.hosts.ssh(primary, f"rm {NEEDRESTART} && {again}", within_s=300))
    assert me.hosts.ssh(primary, fence) != before


async def test_an_update_of_libc_at_night_restarts_nothing_and_ufw_keeps_the_users_rules() -> None:
    with founder() as me:
        set_up(me)
        own_rules = on_all(me, RULES)
        provision_with_sudo(me)
        me.make_database()
        with me.tunnel() as conninfo:
            async with writing(conninfo, writers=2) as application:
                await acknowledged(application, 50)
                await asyncio.to_thread(the_night_restarts_nothing, me)
                await acknowledged(application, 50)
                assert not application.faults
                await asyncio.to_thread(the_operator_is_told_and_restarts, me)
                await acknowledged(application, 50)
                end = await told(application)
        print(end)
        end.has_only_allowed_errors()
        me.until(lambda status: status.get("updates_due") == [], "no restart to be due", 200.0)
        without_our_file_the_primary_restarts(me)
        me.does("destroy", "--name", "main")
        assert on_all(me, RULES) == own_rules
        on_all(me, f"! ls -d {NEEDRESTART} {APT} {AFTER_APT} 2>/dev/null | grep .")
