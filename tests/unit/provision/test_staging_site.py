"""What `provision` plans for the staging site.  tests/hosts/ shows what the kernel does with it."""

import subprocess
from dataclasses import replace
from itertools import takewhile
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derive_staging_config import derive_staging_config
from flightmode.model.app.app_paths import STAGING
from flightmode.model.web.staging_site import SECRET, digest_password
from flightmode.parts.app.deploy.provision import facts as app_facts
from flightmode.parts.app.deploy.provision.removal import REMOVE_SITE
from flightmode.parts.app.deploy.staging.site_files import render_cache_command
from flightmode.parts.app.machines.provision import staging_site_isolation
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.parts.staging.provision.site_password import describe_staging_site
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import plan_host_steps
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.config.rules.staging_site_rules_setup import STAGED, TABLE
from tests.unit.provision.plan_setup import BUNDLE, NOW_S, RELEASE, done
from tests.unit.provision.staging_site_setup import WITH_CACHE


def list_titles(text: str, name: str, said: str = "") -> list[str]:
    """Plan a machine that has everything but the site, and whose facts say this."""
    before = done(build_desired_host(parse_config(STAGED.replace(TABLE, "")), name, BUNDLE))
    facts = replace(before, app=app_facts.parse_app_facts(said))
    made = plan_host_steps(
        parse_config(text),
        build_desired_host(parse_config(text), name, BUNDLE),
        facts,
        RELEASE,
        NOW_S,
    )
    return [*made.unfit, *made.step_titles]


def test_only_the_site_s_machine_gets_its_user_firewall_and_slice() -> None:
    steps = {f"add the user {STAGING.user}", f"write {UNITS}/{STAGING.slice}"}
    steps |= {f"write {staging_site_isolation.RULES}", f"start {staging_site_isolation.FIREWALL_UNIT}"}
    assert steps <= {*list_titles(STAGED, "fra")}
    assert not steps & {*list_titles(STAGED, "ams")}
    assert (
        f"BindsTo={staging_site_isolation.FIREWALL_UNIT}\nAfter={staging_site_isolation.FIREWALL_UNIT}\n"
        in staging_site_isolation.SLICE_UNIT
    )


@pytest.mark.slow
def test_a_site_that_has_left_the_machine_is_removed() -> None:
    assert REMOVE_SITE.title in list_titles(STAGED.replace(TABLE, ""), "fra", "app staging")
    assert REMOVE_SITE.title in list_titles(STAGED, "ams", "app staging")
    assert REMOVE_SITE.title not in list_titles(STAGED, "fra", "app staging")
    assert REMOVE_SITE in plan_uninstall(build_desired_host(parse_config(STAGED), "fra", BUNDLE)).steps


def test_celery_beat_has_a_place_for_its_schedule_on_the_site() -> None:
    text = f'{STAGED}workers = ["beat"]\n'
    unit = render_app_units(derive_staging_config(parse_config(text)))[STAGING.worker_unit_name("beat")]
    assert f"Environment=CELERY_BEAT_SCHEDULE={STAGING.home}/" in unit


def test_the_rules_close_every_machine_and_every_port_of_production() -> None:
    text = f'{WITH_CACHE}[entry.addresses]\nams = ["203.0.113.1", "2001:db8::1"]\n'
    lines = [each.strip() for each in staging_site_isolation.render_firewall_rules(parse_config(text)).splitlines()]
    places = [f"ip daddr {each}" for each in ("10.0.0.1", "10.0.0.2", "10.0.0.3", "203.0.113.1")]
    for place in (*places, "ip6 daddr 2001:db8::1", 'oifname "lo"'):
        assert f"{place} goto refuse" in lines
    (ports,) = (each for each in lines if each.startswith("tcp dport"))
    assert {"5432", "6432", "6379", "6380", "26379", "8000"} <= {*ports.replace(",", "").split()}
    assert {"flags owner", f'meta skuid "{STAGING.user}" jump site'} <= {*lines}


def test_the_site_cannot_answer_on_the_port_of_productions_web_server() -> None:
    """An image with a fixed port listens there, and can get the port while production restarts."""
    config = parse_config(STAGED)
    rules = staging_site_isolation.render_firewall_rules(config)
    lines = [line.strip() for line in rules.partition("chain site {")[2].splitlines()]
    first_accept, *_ = (line for line in lines if line.endswith("accept"))
    assert f"tcp sport {{ {config.app.staging.port} }}" in first_accept
    before_other_accepts = takewhile(lambda line: line == first_accept or not line.endswith("accept"), lines)
    drops = [line for line in before_other_accepts if line.startswith("tcp sport") and line.endswith("drop")]
    assert str(config.entry.port) in " ".join(drops).replace(",", "").split()


def test_the_password_is_made_once_and_entries_get_only_its_hash(tmp_path: Path) -> None:
    made = describe_staging_site(parse_config(STAGED), tmp_path)
    password = (tmp_path / "secrets" / SECRET).read_text().strip()
    assert made == describe_staging_site(parse_config(STAGED), tmp_path)
    assert made is not None
    assert (made.machine, made.digest) == ("fra", digest_password(password))
    files = build_desired_host(parse_config(STAGED), "ams", replace(BUNDLE, staging=made)).files
    shipped = b"".join(each.content for each in files).decode()
    assert (made.digest in shipped, password in shipped) == (True, False)


def test_the_site_is_stopped_only_if_its_user_listens_on_a_port_of_production() -> None:
    assert "sport = :8000 or" in staging_site_isolation.render_firewall_unit(parse_config(STAGED))
    # The loop ends at its second pause.  The site's user is 990.
    stand_ins = """sleep() { [ -z "$slept" ] || exit 0; slept=1; }; id() { echo 990; }
systemctl() { echo "$@"; }; ss() { echo "LISTEN 0 5 127.0.0.1:8000 0.0.0.0:* uid:UID ino:7"; }"""
    for uid, is_stopped in ((990, True), (9901, False)):
        script = f"{stand_ins.replace('UID', str(uid))}\n{staging_site_isolation.render_site_port_watch([8000])}"
        done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=True)
        assert (f"stop {STAGING.slice}" in done.stdout) is is_stopped


def test_the_site_s_redis_leaves_eviction_to_flightmode() -> None:
    command = render_cache_command(parse_config(WITH_CACHE), 6381)
    assert "staging_cache 6381 allkeys-lru;" in command
    assert "--maxmemory-policy noeviction" in command
    shared = parse_config(f'{WITH_CACHE}[app.environment]\nREDIS_URL = "{{cache.url}}"\n')
    assert "staging_cache 6381 noeviction;" in render_cache_command(shared, 6381)
