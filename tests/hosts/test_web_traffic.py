"""A Django site moves to two entries, and serves its customers through a power loss.

This is one long test: each step starts from the state that the previous step left.  It runs every
command of docs/how-to/web-traffic.md.  It asserts outcomes and generous limits, and prints the
times beside their goals.
"""

import http.client
import os
import time
from contextlib import closing

import dns.query
import dns.tsig
import dns.update
import pytest

from bench.web.web_customers import Customers, Orders, failures, summary
from bench.web.web_site import DOMAIN
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.state.rules.address_health import health_by_address
from hosts.prebuilt import copy_library
from tests.hosts.machines import NODES, missing
from tests.hosts.web_lab import (
    ENTRIES,
    GENEROUS_S,
    LIFETIME_S,
    OLD_SERVER,
    TTL_S,
    Shop,
    shop,
    undisturbed,
    until_served,
)
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

CUSTOMERS = 50
HOLD_ALL = r"dpkg --get-selections | sed 's/\binstall$/hold/' | dpkg --set-selections"


def other_than(machine: str) -> str:
    return next(each for each in ENTRIES if each != machine)


def a_cluster_runs(site: Shop) -> None:
    me = site.me
    words = [f"--database={name}={site.address(name)}" for name in ENTRIES]
    words += [f"--witness=wit={site.address('wit')}", f"--ssh-key={me.hosts.key}"]
    assert me.types("init", str(me.home), *words).status == 0
    me.does("provision")
    site.deploys()


def the_site_moves_in(site: Shop) -> None:
    """Install the entries with the old server's certificate, and then replace its record."""
    old = site.seller.issue_peer("shop", (DOMAIN,))
    (site.me.home.parent / "fullchain.pem").write_bytes(old.certificate)
    (site.me.home.parent / "privkey.pem").write_bytes(old.key)
    site.describes(certificate="own")
    site.in_shell("(umask 077; echo YOUR-TOKEN > cluster/secrets/dns)", {"YOUR-TOKEN": site.knot.secret})
    site.in_shell("(umask 077; cat fullchain.pem privkey.pem > cluster/secrets/entry-certificate)", {})
    # The lab's authority is in `entry-ca`.
    assert "no public authority" not in site.types("flightmode check", exits=None).out
    site.types("flightmode provision")
    waited = site.me.types("entry", "--wait", "--within", "30", "--config", str(site.me.toml))
    assert waited.status == 75, waited.out
    assert OLD_SERVER in site.types("flightmode entry").out
    assert site.published() == {OLD_SERVER}
    algorithm, name, secret = site.knot.secret.split(":")
    update = dns.update.UpdateMessage(site.knot.zone, keyring=dns.tsig.Key(name, secret, algorithm))
    update.replace("shop", site.knot.lookup(DOMAIN, "A")[1], "A", site.address("ams"))
    dns.query.tcp(update, site.knot.address, GENEROUS_S, site.knot.port)
    site.types("flightmode entry --wait")
    assert site.published() == set(map(site.address, ENTRIES))


def django_knows_the_customer(site: Shop) -> None:
    for name in ENTRIES:
        forged = {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "http"}
        assert site.get(name, "/about", **forged)[2] == f"{name} https {site.me.hosts.entrance}"
        with closing(http.client.HTTPConnection(site.address(name), timeout=GENEROUS_S)) as plain:
            plain.request("GET", "/about?a=1", headers={"Host": DOMAIN})
            assert plain.getresponse().getheader("Location") == f"https://{DOMAIN}/about?a=1"


def the_authority_takes_over(site: Shop, customers: Customers) -> str:
    began_s, own = time.monotonic(), site.certificate_on("ams")
    site.me.edits('certificate = "own"\n', "")
    site.types("flightmode provision")
    site.types("flightmode entry --wait")
    assert own not in map(site.certificate_on, ENTRIES)
    assert "nothing to do" in site.me.does("provision").out
    # Without backups and people, the verdict is NO-GO.
    checked = site.types("flightmode preflight", exits=None)
    assert checked.out.count(f"reached {site.knot.address} after") == 2, "the database nodes"
    assert site.knot.lookup(DOMAIN, "MX")[0] == (f"10 mail.{site.knot.zone}.",)
    return undisturbed(customers, began_s, "from the own certificate to ACME")


def the_primary_gets_the_duty_dns(site: Shop) -> str:
    """Make the worst case, by pausing the other stewards.  Return the primary."""
    primary = site.me.primary
    others = [name for name in NODES if name != primary]
    if site.overview().dns.node != primary:
        for name in others:
            site.me.hosts.ssh(name, "systemctl stop flightmode-steward")
        site.until(lambda seen: seen.dns.node == primary, "the duty passes", GENEROUS_S)
        for name in others:
            site.me.hosts.ssh(name, "systemctl start flightmode-steward")
    since_wall_s = time.time()

    def all_probe(seen: EntryOverview) -> bool:
        fresh = [each for each in seen.probes if each.wall_s > since_wall_s]
        return all(len(each.nodes_seeing_success()) == 3 for each in health_by_address(seen.site, fresh).values())

    site.until(all_probe, "all nodes see both entries", GENEROUS_S)
    assert site.overview().dns.node == primary
    return primary


def it_loses_its_power(site: Shop, customers: Customers, lost: str) -> str:
    dead, living = site.address(lost), site.address(other_than(lost))
    until_served(customers)
    load, cut_s = os.getloadavg()[0], time.monotonic()
    # The cable first: the kernel of a machine without power refuses no connection.
    site.me.hosts.cut(lost)
    site.me.hosts.machines[lost].kill()
    until_blocking(site.published, "the record changes", GENEROUS_S, equals={living})
    record_s = time.monotonic() - cut_s
    until_served(customers)
    requests = customers.since(cut_s)
    spared = [each for each in requests if each.address == living]
    hit = {each.customer for each in requests if each.address == dead and each.failure}
    assert 0 < len(hit) < CUSTOMERS
    assert failures(spared) == {}
    again_s = max(min(r.ended_s for r in spared if r.customer == customer) - cut_s for customer in hit)
    assert again_s < TTL_S + 60
    return (
        f"power loss of the entry, application, primary and DNS writer (load {load:.1f}):\n"
        f"  the record changed after {record_s:.1f} s (goal: 20 s)\n"
        f"  on the living address: {summary(spared)}\n"
        f"  on the dead address: {summary([r for r in requests if r.address == dead])}\n"
        f"  the last of its {len(hit)} customers was served after {again_s:.1f} s "
        f"(goal: {TTL_S + 25} s)"
    )


def status_and_why_tell_it(site: Shop, lost: str) -> None:
    site.me.until_another_leads(lost)
    shown = site.types("flightmode status", exits=None).out
    assert f"{other_than(lost)} is primary" in shown
    assert "can survive any single failure" not in shown
    assert f"the entry on {lost} is down" in shown
    assert f"{lost} is down (not in DNS)" in shown
    assert f"removed {site.address(lost)} ({lost})" in site.types("flightmode why").out


def it_returns_after_a_renewal(site: Shop, customers: Customers, lost: str) -> str:
    began_s, living = time.monotonic(), other_than(lost)
    old = site.certificate_on(living)
    until_blocking(lambda: site.certificate_on(living) != old, "a renewal", LIFETIME_S)
    site.me.hosts.heal(lost)
    site.me.hosts.boot(lost)
    booted_s = time.monotonic()
    site.types("flightmode entry --wait")
    back_s = time.monotonic() - booted_s
    assert site.published() == set(map(site.address, ENTRIES))
    until_blocking(lambda: len(set(map(site.certificate_on, ENTRIES))) == 1, "one certificate")
    site.me.until_whole()
    return undisturbed(customers, began_s, f"renewal, and in DNS {back_s:.0f} s after the boot")


def a_new_version_is_deployed(site: Shop, customers: Customers) -> str:
    began_s = time.monotonic()
    for name in ENTRIES:
        site.types("flightmode drain ams --app-only", name)
        assert site.address(name) in site.published()
        site.me.hosts.ssh(name, "systemctl restart shop")
        site.types("flightmode undrain ams", name)
        assert site.get(name, "/about")[2].startswith(name)
    return undisturbed(customers, began_s, "a restart of each drained application")


def a_drain_survives_a_reboot(site: Shop, customers: Customers) -> str:
    began_s, name = time.monotonic(), other_than(site.me.primary)
    site.types("flightmode drain ams", name)
    quiet_s = time.monotonic()
    site.me.hosts.machines[name].shut_down()
    site.me.hosts.boot(name)

    def is_up(seen: EntryOverview) -> bool:
        heard = [each.report for each in seen.entries if each.ago_s < 1.5]
        apps = (app for each in heard if each.machine == name for app in each.apps)
        return any(app.machine == name and app.is_up for app in apps)

    site.me.until_whole()
    site.until(is_up, "its application is healthy", GENEROUS_S)
    assert site.get(name, "/about")[2].startswith(other_than(name))
    assert site.address(name) not in site.published()
    assert name not in {each.machine for each in customers.since(quiet_s)}
    site.types("flightmode undrain ams", name)
    assert site.address(name) in site.published()
    return undisturbed(customers, began_s, "drain, reboot and undrain")


def the_primary_reboots_for_an_upgrade(site: Shop, customers: Customers) -> str:
    began_s, name = time.monotonic(), site.me.primary
    for each in NODES:
        # Installing Debian's updates would take minutes.  Other stories do that.
        site.me.hosts.ssh(each, HOLD_ALL)
    site.me.hosts.ssh(name, "touch /run/reboot-required")
    site.types("flightmode upgrade --system")
    site.me.hosts.ssh(name, "test ! -e /run/reboot-required")
    assert site.overview().wishes.drains == ()
    return undisturbed(customers, began_s, "upgrade --system with a reboot")


def the_shop_closes_for_maintenance(site: Shop) -> None:
    site.types("flightmode maintenance on")
    for name in ENTRIES:
        status, headers, _ = site.get(name, "/about")
        assert (status, headers["retry-after"]) == (503, "30")
        assert site.get(name, "/health")[0] == 200
    site.types("flightmode maintenance off")
    assert [site.get(name, "/about")[0] for name in ENTRIES] == [200, 200]


def test_customers_are_served_through_a_move_a_power_loss_and_reboots() -> None:
    with shop() as site:
        copy_library(site.me.hosts)
        a_cluster_runs(site)
        the_site_moves_in(site)
        django_knows_the_customer(site)
        with Customers(site.door, CUSTOMERS, pause_s=1.0) as customers:
            print(the_authority_takes_over(site, customers))
            lost = the_primary_gets_the_duty_dns(site)
            print(it_loses_its_power(site, customers, lost))
            status_and_why_tell_it(site, lost)
            print(it_returns_after_a_renewal(site, customers, lost))
            print(a_new_version_is_deployed(site, customers))
            print(a_drain_survives_a_reboot(site, customers))
            print(the_primary_reboots_for_an_upgrade(site, customers))
        orders = Orders.of(customers.requests, map(int, site.sql("SELECT number FROM orders")))
        print(orders)
        assert (orders.lost, orders.twice) == ([], [])
        the_shop_closes_for_maintenance(site)
        assert site.left == set(), "the page has more commands"
