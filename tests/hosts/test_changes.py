"""A cluster under load gets new settings, certificates and packages. No client sees an error."""

import asyncio

import pytest

from tests.hosts.machines import APP, NODES, Founder, acknowledged, missing, told, writing
from tests.hosts.running_cluster import running_cluster

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

PAUSE_S = 10.0
"""The longest allowed pause of writes. The primary restarts in place when a limit is lowered."""
DATABASES = ("ams", "fra")
PSQL = "runuser -u postgres -- psql -h /run/flightmode/postgres -qAtc"

# Removes Debian's package sources. An update of libc or dbus would ask for a reboot, and each call
# of apt would take seconds to read Debian's lists.
WITHOUT_DEBIAN = ": > /etc/apt/sources.list"

# Installs version 1 of an empty package, and offers version 2 in a local repository.
TRIFLE = """
set -e
build() {
    mkdir -p /srv/apt/tree/DEBIAN
    {
        echo "Package: trifle"
        echo "Version: $1"
        echo "Architecture: all"
        echo "Maintainer: Nobody <nobody@example.org>"
        echo "Description: a trifle"
    } > /srv/apt/tree/DEBIAN/control
    dpkg-deb --build -Znone /srv/apt/tree /srv/apt/trifle_$1.deb >/dev/null
}
build 1
dpkg -i /srv/apt/trifle_1.deb >/dev/null
build 2
cd /srv/apt
{
    cat tree/DEBIAN/control
    echo "Filename: ./trifle_2.deb"
    echo "Size: $(stat -c %s trifle_2.deb)"
    echo "SHA256: $(sha256sum trifle_2.deb | cut -d' ' -f1)"
} > Packages
echo 'deb [trusted=yes] file:/srv/apt ./' > /etc/apt/sources.list.d/trifle.list
"""


def setting(me: Founder, node: str, name: str) -> str:
    return me.hosts.ssh(node, f"{PSQL} 'SHOW {name}'").strip()


def postmaster(me: Founder, node: str) -> str:
    """Return the time at which the node's PostgreSQL started."""
    return me.hosts.ssh(node, f"{PSQL} 'SELECT pg_postmaster_start_time()'").strip()


def a_setting_and_an_access_rule_need_only_a_reload(me: Founder) -> None:
    first = me.primary
    started = {name: postmaster(me, name) for name in DATABASES}
    more = "\n[postgres.parameters]\nwork_mem = '7MB'\n"
    more += "\n[[postgres.hba]]\ndatabase = 'ledger'\nuser = 'app'\naddress = '10.9.9.9/32'\n"
    me.toml.write_text(me.toml.read_text() + more)
    assert "nothing had to restart" in me.does("config", "apply").out
    for name in DATABASES:
        assert setting(me, name, "work_mem") == "7MB"
        rules = me.hosts.ssh(name, f"{PSQL} 'SELECT address FROM pg_hba_file_rules'")
        assert "10.9.9.9" in rules
    assert {name: postmaster(me, name) for name in DATABASES} == started
    assert me.primary == first


def a_higher_limit_needs_a_switchover(me: Founder) -> None:
    first = me.primary
    me.edits("work_mem = '7MB'", "work_mem = '7MB'\nmax_connections = 321")
    me.does("config", "apply")
    assert [setting(me, name, "max_connections") for name in DATABASES] == ["321", "321"]
    assert me.primary != first


def a_lower_limit_restarts_the_primary_in_place(me: Founder) -> None:
    first = me.primary
    me.edits("max_connections = 321", "max_connections = 222")
    me.does("config", "apply")
    assert [setting(me, name, "max_connections") for name in DATABASES] == ["222", "222"]
    assert me.primary == first


def provision_reloads_but_does_not_restart(me: Founder) -> None:
    """It names the setting that needs a restart, and leaves the restart to `config apply`."""
    first, started = me.primary, {name: postmaster(me, name) for name in DATABASES}
    me.edits("work_mem = '7MB'", "work_mem = '8MB'")
    me.edits("max_connections = 222", "max_connections = 333")
    provisioned = me.does("provision")
    assert "the cluster is healthy" in provisioned.out
    for name in DATABASES:
        assert setting(me, name, "work_mem") == "8MB"
        assert f"{name}: waiting for a restart: max_connections" in provisioned.out
    assert "flightmode config apply" in provisioned.out
    assert {name: postmaster(me, name) for name in DATABASES} == started
    assert me.primary == first
    me.does("config", "apply")
    assert [setting(me, name, "max_connections") for name in DATABASES] == ["333", "333"]


def provision_reloads_after_an_interrupted_run(me: Founder) -> None:
    """A run wrote the file and restarted the services, but ended before PostgreSQL's reload.

    The next run has no steps, and must reload all the same.
    """
    me.edits("work_mem = '8MB'", "work_mem = '9MB'")
    for name in NODES:
        me.hosts.ssh(name, "sed -i s/8MB/9MB/ /etc/flightmode/flightmode.toml")
        me.hosts.ssh(name, "systemctl restart flightmode-agent flightmode-steward")
    only = [word for name in NODES for word in ("--only", name)]
    assert "nothing to do" in me.does("provision", *only).out
    assert [setting(me, name, "work_mem") for name in DATABASES] == ["9MB", "9MB"]


def certificates_are_renewed(me: Founder) -> None:
    files = ("/etc/flightmode/tls/node.crt", "/etc/flightmode/etcd-tls/node.crt")
    first = me.primary
    before = [me.hosts.ssh(name, f"sha256sum {' '.join(files)}") for name in NODES]
    me.does("certs", "renew")
    after = [me.hosts.ssh(name, f"sha256sum {' '.join(files)}") for name in NODES]
    assert all(old != new for old, new in zip(before, after, strict=True))
    assert me.primary == first


def debian_is_upgraded(me: Founder) -> None:
    """Each node has a package to upgrade.

    The primary's PostgreSQL runs a replaced binary, and the other two nodes need a reboot.
    """
    first = me.primary
    standby = next(name for name in DATABASES if name != first)
    started = postmaster(me, first)
    for name in (*NODES, APP):
        me.hosts.ssh(name, WITHOUT_DEBIAN)
    for name in NODES:
        me.hosts.ssh(name, TRIFLE)
    binary = "/usr/lib/postgresql/15/bin/postgres"
    me.hosts.ssh(first, f"cp -a {binary} {binary}.new && mv {binary}.new {binary}")
    boots = {name: me.hosts.ssh(name, "cat /proc/sys/kernel/random/boot_id") for name in NODES}
    for name in ("wit", standby):
        me.hosts.ssh(name, "touch /run/reboot-required")
    assert "trifle" in me.does("upgrade", "--system", "--plan").out
    me.does("upgrade", "--system")
    assert me.primary == standby
    for name in NODES:
        assert me.hosts.ssh(name, "dpkg-query -W -f '${Version}' trifle") == "2"
        boot = me.hosts.ssh(name, "cat /proc/sys/kernel/random/boot_id")
        assert (boot != boots[name]) is (name != first)
    assert postmaster(me, first) != started
    assert "nothing to do" in me.does("upgrade", "--system", "--plan").out


CHANGES = (
    a_setting_and_an_access_rule_need_only_a_reload,
    a_higher_limit_needs_a_switchover,
    a_lower_limit_restarts_the_primary_in_place,
    provision_reloads_but_does_not_restart,
    provision_reloads_after_an_interrupted_run,
    certificates_are_renewed,
    debian_is_upgraded,
)


async def test_a_cluster_is_changed_while_it_serves() -> None:
    with running_cluster() as me:
        with me.tunnel() as conninfo:
            async with writing(conninfo) as application:
                await acknowledged(application, 50)
                for change in CHANGES:
                    # The clients run in this event loop, so blocking it would count as a pause.
                    await asyncio.to_thread(change, me)
                    await acknowledged(application, 20)
                found = await told(application)
        print(found)
        found.undisturbed(PAUSE_S)
