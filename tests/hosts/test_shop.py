"""The shop of examples/ goes from bare hosts to HTTPS, and is changed while customers buy.

This is one long test: each step starts from the state that the previous step left.  It runs every
command of docs/tutorial/shop.md.  It asserts outcomes, and prints the times.
"""

import re
import statistics
import time
from contextlib import closing
from uuid import UUID

import pytest

from bench.web.web_customers import Customers, Orders, send, summary
from tests.hosts.machines import Ran, missing
from tests.hosts.shop_lab import WEBS, bare_hosts, killed, running, types
from tests.hosts.shop_setup import retitle, visit
from tests.hosts.web_lab import GENEROUS_S, Shop, undisturbed, until_served
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(2700),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

CUSTOMERS = 20
DEPLOYS = 10
DATABASE_NODES = ("ams", "fra")
DEPLOY = "(cd shop && flightmode deploy)"
COMMIT_AND_DEPLOY = "(cd shop && git commit -am 'Change the shop' && flightmode deploy)"
BREAK = """
def application(environ, start_response):
    raise RuntimeError("this release is broken")
"""
"""The release builds, migrates and listens, but answers each request with an error."""


def catalogues(site: Shop) -> list[str]:
    """Return the catalogue of each machine's own application."""
    pages = []
    for name in WEBS:
        status, _, text = site.get(name, "/")
        assert (status, f"Served by {name}." in text) == (200, True), text
        pages.append(text)
    return pages


def titles(site: Shop) -> set[str]:
    return {title for text in catalogues(site) for title in re.findall("<title>(.*)<", text)}


def sql(site: Shop, statement: str) -> list[str]:
    return site.sql(statement, "shop")


def the_shop_is_described(site: Shop) -> None:
    types(site, "cp -r flightmode/examples/shop shop")
    types(site, "pip wheel --no-deps --wheel-dir shop/vendor flightmode/client")
    types(site, "(cd shop && git init && git add . && git commit -m 'Open the shop')")
    types(
        site,
        "flightmode init cluster --database ams=10.0.0.1 --database fra=10.0.0.2 "
        "--witness wit=10.0.0.3 --ssh-key ~/.ssh/id_ed25519",
    )
    site.describes()
    site.me.edits('"0 * * * *"', '"* * * * *"')
    # The broken release is given up after this time.
    site.me.sets("app", "start_s = 20\n")
    types(site, "(umask 077; echo YOUR-TOKEN > cluster/secrets/dns)")
    types(
        site,
        r"(umask 077; printf 'ALLOWED_HOSTS=shop.example.test\nSECRET_KEY=%s\n' "
        "$(openssl rand -hex 32) > cluster/secrets/shop.env)",
    )


def the_shop_opens(site: Shop) -> str:
    lines = ("flightmode provision", DEPLOY, "flightmode entry --wait")
    times = [f"{line}: {types(site, line).took_s:.0f} s" for line in lines]
    assert site.published() == set(map(site.address, WEBS))
    assert all("Neck pillow" in text and "stale" not in text for text in catalogues(site))
    return "\n".join(times)


def deploys(site: Shop, title: str) -> Ran:
    retitle(site, title)
    ran = types(site, COMMIT_AND_DEPLOY)
    assert titles(site) == {title}
    return ran


def releases_follow_each_other(site: Shop, customers: Customers, count: int = DEPLOYS) -> str:
    until_served(customers)
    began_s = time.monotonic()
    times = [deploys(site, f"Release {number}").took_s for number in range(1, count + 1)]
    took = f"median {statistics.median(times):.0f} s, longest {max(times):.0f} s"
    return undisturbed(customers, began_s, f"{count} deploys ({took})")


def a_broken_release_is_taken_back(site: Shop, customers: Customers) -> str:
    began_s, before = time.monotonic(), running(site)
    path = site.me.home.parent / "shop/shop/wsgi.py"
    good = path.read_text()
    path.write_text(good + BREAK)
    ran = types(site, COMMIT_AND_DEPLOY, succeeds=False)
    path.write_text(good)
    assert "answers 500" in ran.out
    assert "RuntimeError: this release is broken" in ran.out
    assert running(site) == before
    assert len(titles(site)) == 1
    return undisturbed(customers, began_s, f"a broken release ({ran.took_s:.0f} s)")


def a_deploy_is_killed_and_typed_again(site: Shop, customers: Customers) -> str:
    began_s, before = time.monotonic(), running(site)
    retitle(site, "Killed")
    with killed(site, COMMIT_AND_DEPLOY):
        until_blocking(lambda: running(site) != before, "a machine is switched", GENEROUS_S)
    until_blocking(lambda: not set(running(site)) & set(before), "the cluster switches the other one", GENEROUS_S)
    until_served(customers)
    ran = types(site, DEPLOY)
    assert titles(site) == {"Killed"}
    assert site.overview().wishes.drains == ()
    return undisturbed(customers, began_s, f"a killed deploy ({ran.took_s:.0f} s to see its end)")


def a_release_is_rolled_back(site: Shop, customers: Customers, to: set[str]) -> str:
    began_s = time.monotonic()
    ran = types(site, "flightmode rollback")
    assert "migration" in ran.out
    assert titles(site) == to
    return undisturbed(customers, began_s, f"rollback ({ran.took_s:.0f} s)")


def list_service_pids(site: Shop) -> list[str]:
    units = " ".join(f"'flightmode-{name}*.service'" for name in ("agent", "steward", "entry", "proxy", "cache"))
    show = f"systemctl show --property=MainPID --value {units} | grep '^[1-9]' | sort"
    return [site.me.hosts.ssh(name, show) for name in (*WEBS, *DATABASE_NODES)]


def a_variable_changes(site: Shop, customers: Customers) -> str:
    began_s, pids = time.monotonic(), list_service_pids(site)
    site.me.edits("start_s = 20\n", "start_s = 21\nstop_s = 29\n")
    ran = types(site, "flightmode env set 'SHOP_NAME=Duty free'")
    assert all("<h1>Duty free</h1>" in text for text in catalogues(site))
    assert "nothing to do" not in types(site, "flightmode provision").out
    assert "nothing to do" in types(site, "flightmode provision").out
    assert all(pids)
    assert list_service_pids(site) == pids
    return undisturbed(customers, began_s, f"a changed variable ({ran.took_s:.0f} s)")


def the_password_changes(site: Shop, customers: Customers) -> str:
    def logs_in(url: str) -> bool:
        python = "/opt/flightmode-app/current/.venv/bin/python"
        connect = f"{python} -c 'import psycopg; psycopg.connect(\"{url}\")' 2>&1 && echo in"
        return site.me.hosts.ssh(WEBS[0], f"{connect}; true").strip() == "in"

    began_s, old = time.monotonic(), types(site, "flightmode url").out.strip()
    ran = types(site, "flightmode passwords change")
    assert logs_in(old)
    types(site, "flightmode passwords finish")
    assert logs_in(types(site, "flightmode url").out.strip())
    assert not logs_in(old)
    assert not any("stale" in text for text in catalogues(site))
    return undisturbed(customers, began_s, f"a new password ({ran.took_s:.0f} s)")


def no_order_is_lost(site: Shop, customers: Customers) -> str:
    keys = sql(site, "SELECT key FROM catalogue_order")
    orders = Orders.of(customers.requests, (UUID(key).int for key in keys))
    assert (orders.lost, orders.twice) == ([], [])
    counted = types(site, "flightmode psql shop -- -c 'SELECT count(*) FROM catalogue_order'")
    assert str(len(keys)) in counted.out.split()
    return f"in all: {summary(customers.requests)}; {orders}"


def the_job_ran_once_a_minute(site: Shop) -> str:
    made = sql(site, "SELECT floor(extract(epoch FROM made) / 60) FROM catalogue_report ORDER BY 1")
    minutes = [int(each) for each in made]
    assert len(minutes) >= 3
    assert minutes == list(range(minutes[0], minutes[-1] + 1))
    assert time.time() // 60 - minutes[-1] <= 1
    assert "revenue: " in types(site, "flightmode jobs").out
    return f"the job ran once in each of {len(minutes)} minutes"


def both_machines_count_in_one_cache(site: Shop) -> None:
    first, second = (int(*re.findall(r"visit (\d+)", text)) for text in catalogues(site))
    assert second == first + 1 > CUSTOMERS


def the_catalogue_outlives_the_database(site: Shop) -> str:
    def timed(name: str) -> float:
        began_s = time.monotonic()
        status, _, text = site.get(name, "/")
        assert (status, "Neck pillow" in text, "stale" in text) == (200, True, True), text
        return time.monotonic() - began_s

    for name in DATABASE_NODES:
        site.me.hosts.cut(name)
        site.me.hosts.machines[name].kill()
    first_s = max(map(timed, WEBS))
    with closing(site.door.connect(site.address(WEBS[0]))) as link:
        # The proxy holds the order for half a minute.
        link.sock.settimeout(GENEROUS_S)
        refused = send(link, "POST", *visit("POST", 0))
        assert (refused.status, refused.getheader("Retry-After")) == (503, "30")
        assert b"take orders right now" in refused.read()
    later_s = max(map(timed, WEBS))
    for name in DATABASE_NODES:
        site.me.hosts.heal(name)
    site.me.hosts.boot(*DATABASE_NODES)
    booted_s = time.monotonic()
    until_blocking(
        lambda: all("stale" not in text and "visit" in text for text in catalogues(site)),
        "the database and the cache are back",
        GENEROUS_S,
    )
    return (
        f"both database nodes off: the stale catalogue took {first_s:.1f} s, later {later_s:.1f} s;"
        f" it was fresh {time.monotonic() - booted_s:.0f} s after their boot"
    )


def test_the_shop_opens_and_is_changed_while_customers_buy() -> None:
    with bare_hosts() as site:
        the_shop_is_described(site)
        print(the_shop_opens(site))
        with Customers(site.door, CUSTOMERS, pause_s=1.0, visit=visit) as customers:
            print(releases_follow_each_other(site, customers))
            print(a_broken_release_is_taken_back(site, customers))
            print(a_deploy_is_killed_and_typed_again(site, customers))
            print(a_release_is_rolled_back(site, customers, to={f"Release {DEPLOYS}"}))
            print(a_variable_changes(site, customers))
            print(the_password_changes(site, customers))
        print(no_order_is_lost(site, customers))
        print(the_job_ran_once_a_minute(site))
        both_machines_count_in_one_cache(site)
        print(the_catalogue_outlives_the_database(site))
        assert site.left == set(), "the page has more commands"
