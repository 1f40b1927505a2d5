"""Turns the difference between a host's actual and desired state into ordered steps. Pure."""

import hashlib
import os.path
from collections.abc import Sequence
from shlex import join, quote

from flightmode.config import Config
from flightmode.config.derive import parameters_of
from flightmode.model import cache, nginx
from flightmode.model.app import STAGING
from flightmode.model.app import USER as APP_USER
from flightmode.model.entry_settings import USER as ENTRY_USER
from flightmode.model.node_users import PROXY_USER
from flightmode.parts.app.provision import staging_site_plan
from flightmode.parts.app.provision.plan import app_steps, app_work, with_idle_files
from flightmode.parts.cache.provision import plan as cache_plan
from flightmode.parts.entry.provision import nginx_part
from flightmode.parts.entry.provision.units import CONTROLLER, DEBIAN_HAPROXY
from flightmode.parts.jobs.provision import units as job_units
from flightmode.pki.passwords import HEARTBEAT_KEY
from flightmode.provision import host_firewall, memory, nat, node_users, safe_paths
from flightmode.provision.adopt_cutover import changing_over, guarding
from flightmode.provision.adopt_obstacles import taken_over
from flightmode.provision.apt_install import install_command
from flightmode.provision.desired import (
    AGENT,
    ETC,
    ETCD,
    FENCE,
    FIREWALL,
    KERNEL,
    MEMORY_FITS,
    OWN_USER,
    PROXY,
    PROXY_SOCKET,
    STEWARD,
    TOML,
    File,
    Owned,
    Role,
    Wanted,
)
from flightmode.provision.facts import CLOCKS, CURRENT, Above, Facts
from flightmode.provision.host_checks import POSTGRESQL, has_own_home, reasons_against, unmasked
from flightmode.provision.locales import USUAL_LOCALE
from flightmode.provision.named_files_plan import Present, add_copies, list_missing
from flightmode.provision.older_release import postpone_separation
from flightmode.provision.order_key_plan import keep_refusing_unsigned
from flightmode.provision.parameter_check import changes, judged, judging
from flightmode.provision.postgres_check import uncertain_needs
from flightmode.provision.postgres_packages import NO_DEFAULT_CLUSTER, install_step
from flightmode.provision.removed_files import list_former_readers, list_removed_files
from flightmode.provision.restart_commands import (
    render_postgres_reload,
    restart_agent,
    take_over_or_restart_proxy,
    take_over_proxy,
)
from flightmode.provision.step import Plan as Plan
from flightmode.provision.step import Step as Step
from flightmode.provision.unknown_settings import list_unknown_settings
from flightmode.repository.settings import PROGRAM

TAKEOVER = f"{PROXY}: hand the clients over to a new process"
FENCE_RESTART = "restart PostgreSQL under a new fence"
_FENCE_S_KEY = f"{ETC}/secrets/{HEARTBEAT_KEY}"
CLOSE_S = 0.1
"""The start of a process is known to a hundredth of a second."""


def plan(
    config: Config,
    wanted: Wanted,
    facts: Facts,
    release: str,
    now_s: float,
    *,
    fence_too: bool = False,
) -> Plan:
    """Plan one host. `release`: the name of Flightmode's wheels; `now_s`: our wall clock.

    `fence_too`: also replace a fence of another release, which restarts PostgreSQL.
    """
    unfit: tuple[str, ...] = ()
    if facts.predates_node_group and facts.release == release:
        wanted, unfit = postpone_separation(wanted, facts)
    present = frozenset(path for path, held in facts.held.items() if held.digest)
    unfit = _list_obstacles(config, wanted, facts, release, now_s, present) + unfit
    if unfit:
        return Plan(wanted.name, unfit, ())
    wanted = cache_plan.keep_server_eviction(config, wanted, facts, release)
    wanted = keep_refusing_unsigned(wanted, facts)
    wanted = memory.fitted(add_copies(wanted, present), facts.memory_mb)
    wanted = with_idle_files(nat.behind_nat(wanted) if facts.behind_nat else wanted, facts)
    writes = _files(wanted, facts)
    late = [each for each in writes if _needs_release(each, facts, release)]
    steps = [
        *_masks(config, wanted, facts),
        *_packages(config, wanted, facts),
        *_users(wanted, facts),
        *_directories(wanted, facts),
        *_home(wanted, facts),
        *_parameters(config, wanted, facts),
        *(each for each in writes if each not in late),
        *_certificates(wanted, facts),
        *_kernel(wanted, facts),
        *_release(facts, release),
        *late,
        *_unwanted(wanted, facts, release),
        *_jobs_leave(wanted, facts),
        *staging_site_plan.plan_removal(wanted, facts),
        *cache_plan.removal(wanted, facts),
        *host_firewall.steps(wanted, facts.front),
        *_units(config, wanted, facts, release),
        *app_steps(wanted, facts),
        *(_fence(config, wanted, facts, release) if fence_too else ()),
        *node_users.plan_closing(config, wanted, facts),
    ]
    return Plan(
        wanted.name,
        (),
        tuple(steps),
        role=wanted.role,
        has_database=facts.serves is not None,
        firewall=host_firewall.blame(facts.front),
        loses_entry=facts.entry.is_installed and not wanted.has_entry,
        app=app_work(wanted, facts, differs=any(_differs(e, facts) for e in wanted.app_files)),
    )


def _list_obstacles(
    config: Config, wanted: Wanted, facts: Facts, release: str, now_s: float, present: Present
) -> tuple[str, ...]:
    unfit = reasons_against(config, wanted, facts, now_s)
    unfit += list_unknown_settings(config, facts, release)
    unfit += tuple(cache_plan.reasons_against(config, wanted, facts, release))
    unfit += tuple(list_missing(wanted, present))
    unfit += nat.reasons_against(wanted, config.proxy.port) if facts.behind_nat else ()
    if not facts.release:  # A machine that serves must not block a run that helps the others.
        unfit += tuple(memory.too_little(wanted, facts.memory_mb))
    return unfit


def _home(wanted: Wanted, facts: Facts) -> list[Step]:
    """A new volume belongs to root, and its future owner exists only at this point in the plan."""
    above, user = os.path.dirname(wanted.data_dir), wanted.postgres_user
    if has_own_home(wanted) and facts.above_data is Above.ROOT_S and facts.serves is None:
        # Clones are made beside the data directory. The sticky bit protects other users' files.
        enter = safe_paths.render_enter_directory(above, user)
        add = f"({enter}\nchgrp {quote(user)} . && chmod 1775 .)"
        return [Step(f"let {user} create files in {above}", add)]
    if not has_own_home(wanted) or facts.above_data is not Above.BARE:
        return []
    make = safe_paths.render_give_directory(above, Owned(0o755, f"{user}:{user}"))
    return [Step(f"set up the directory {above}", make)]


def _masks(config: Config, wanted: Wanted, facts: Facts) -> list[Step]:
    """Mask units before installing packages: a package starts its service at once (R44)."""
    missing = unmasked(wanted, facts)
    if taken_over(wanted, facts) is not None:
        # The old server runs until the new one serves, even across a reboot.
        missing = [name for name in missing if name != POSTGRESQL]
    if wanted.has_entry and "haproxy" not in facts.packages and not facts.entry.debian_unit:
        # Only if we bring the package.  An HAProxy that is there already is the user's.
        missing.append(DEBIAN_HAPROXY)
    if wanted.has_entry and nginx_part.PACKAGE not in facts.packages:
        missing.append(nginx.DEBIAN_UNIT)
    missing += cache_plan.masks(config, wanted, facts)
    missing += staging_site_plan.list_masks(config, wanted, facts)
    steps = []
    if missing:
        names = " ".join(dict.fromkeys(missing))
        steps.append(Step(f"mask {names}", f"systemctl mask --now {names} 2>&1"))
    if wanted.role is Role.DATABASE and f"postgresql-{_major(wanted)}" not in facts.packages:
        steps.append(Step("skip Debian's default cluster", NO_DEFAULT_CLUSTER))
    return steps


def _major(wanted: Wanted) -> str:
    return next(n.rpartition("-")[2] for n in wanted.packages if n.startswith("postgresql-"))


def _packages(config: Config, wanted: Wanted, facts: Facts) -> list[Step]:
    needs = uncertain_needs(config, wanted, facts)
    spared = facts.packages.union(needs.packages if needs else ())
    missing = [name for name in wanted.packages if name not in spared]
    if not facts.packages.intersection(CLOCKS):
        missing.append(CLOCKS[0])
    usual = Step(f"install {' '.join(missing)}", install_command(missing), debian=True)
    adds_source = facts.trial.adds_source
    # PGDG's pgBackRest may replace an installed one.
    has = facts.packages - {PROGRAM} if adds_source else facts.packages
    postgres = [install_step(needs, adds_source=adds_source, has=has)] if needs else []
    # A new machine may have to open a database that was imported from a provider.
    # Our user comes after this step, so a run that was cut off after the packages repeats it.
    is_new = wanted.role is Role.DATABASE and OWN_USER not in facts.users and not facts.has_data
    locale = [Step("generate the locale en_US.UTF-8", USUAL_LOCALE)] if is_new else []
    return [*([usual] if missing else []), *postgres, *locale]


def _users(wanted: Wanted, facts: Facts) -> list[Step]:
    make = "useradd --system --user-group --no-create-home --shell /usr/sbin/nologin"
    of_cache = cache.USER if wanted.cache_ports else ""
    of_parts: tuple[str, ...] = (
        ENTRY_USER if wanted.has_entry else "",
        APP_USER if wanted.app_files else "",
    )
    of_staging = STAGING.user if wanted.has_staging_site else ""
    of_parts += node_users.list_users(wanted)
    return [
        Step(
            f"add the user {name}",
            f"getent passwd {quote(name)} >/dev/null || {make} {quote(name)}",
        )
        for name in (OWN_USER, wanted.staging_user, *of_parts, of_cache, of_staging)
        if name and name not in facts.users
    ]


def _directories(wanted: Wanted, facts: Facts) -> list[Step]:
    steps, deferred = [], node_users.list_deferred(wanted, facts)
    for path, owned in wanted.directories.items():
        held = facts.held.get(path)
        if path in deferred:
            continue
        if held is None or (held.mode, held.owner) != (owned.mode, owned.owner):
            make = safe_paths.render_make_directory(path, owned)
            steps.append(Step(f"set up the directory {path}", make))
    return steps


def _parameters(config: Config, wanted: Wanted, facts: Facts) -> list[Step]:
    """Check the settings before writing flightmode.toml. With an unknown setting, PostgreSQL
    applies nothing on a reload and does not start."""
    if not changes(wanted, facts) or not parameters_of(config):
        return []
    title = "check that PostgreSQL accepts the settings in flightmode.toml"
    return [Step(title, judging(config), judged(config, wanted.data_dir))]


def _files(wanted: Wanted, facts: Facts) -> list[Step]:
    changed = [file for file in wanted.files if _differs(file, facts)]
    groups: dict[str, list[File]] = {}
    for file in changed:
        groups.setdefault(file.together or file.path, []).append(file)
    return [*_judged(changed), *(_written(tuple(each)) for each in groups.values())]


def _needs_release(step: Step, facts: Facts, release: str) -> bool:
    """Whether the step writes a file that the host's older release must never start with.

    That release may refuse a key of flightmode.toml, and may not evict for the cache's server.
    Its proxy can't read a file of the proxy's new user.
    """
    paths = {TOML, f"{cache.DIRECTORY}/{cache.SERVER_CONF}"}
    given = {each.path for each in step.files if each.owned.owner.startswith(f"{PROXY_USER}:")}
    paths |= {path for path in given & facts.held.keys() if facts.predates_node_group}
    return facts.release not in ("", release) and any(each.path in paths for each in step.files)


def _unwanted(wanted: Wanted, facts: Facts, release: str) -> list[Step]:
    """Remove files only after the release is installed: an older `check` asks for them."""
    there = list_removed_files(wanted, facts, release)
    return [Step(f"remove {_listed(there)}", join(["rm", "-f", *there]))] if there else []


def _jobs_leave(wanted: Wanted, facts: Facts) -> list[Step]:
    """A run that is going on may end by itself, unless the application leaves too."""
    if job_units.SETTINGS not in facts.held or job_units.RUNNER in wanted.units:
        return []
    command = job_units.removal_command(ends_runs=not wanted.app_files)
    return [Step("remove the runner of the jobs", command)]


def _listed(paths: Sequence[str]) -> str:
    """The first path in full, and the names of the others."""
    return ", ".join((paths[0], *map(os.path.basename, paths[1:])))


def _certificates(wanted: Wanted, facts: Facts) -> list[Step]:
    """Reload at once: a standby can't connect to a primary with an expired certificate, and the
    wait for a healthy cluster would never succeed."""
    rooms = (f"{ETC}/tls/", f"{node_users.OF_POSTGRES}/")
    tls = [file for file in wanted.files if file.path.startswith(rooms)]
    changed = any(_differs(file, facts) for file in tls)
    if not (wanted.data_dir and changed and facts.runs(FENCE)):
        return []
    return [Step("reload PostgreSQL's certificates", render_postgres_reload(wanted))]


def _written(files: tuple[File, ...]) -> Step:
    """One step for a group of files. Files that are already correct are not rewritten."""
    return Step(f"write {_listed([file.path for file in files])}", files=files)


def _judged(files: Sequence[File]) -> list[Step]:
    """Validate files before writing any: otherwise a bad file would only show at the next boot."""
    return [
        Step(f"check that {file.path} is valid", file.judge, file.content)
        for file in files
        if file.judge
    ]


def _differs(file: File, facts: Facts) -> bool:
    held = facts.held.get(file.path)
    same = hashlib.sha256(file.content).hexdigest()
    return held is None or (held.digest, held.mode, held.owner) != (
        same,
        file.owned.mode,
        file.owned.owner,
    )


def _kernel(wanted: Wanted, facts: Facts) -> list[Step]:
    """The step fails if more memory is committed than the new limit allows: nothing could start."""
    if not wanted.kernel and KERNEL in facts.held:
        # Remove the file, or its settings would apply again after the next boot.
        defaults = "vm.overcommit_memory=0 vm.dirty_ratio=20 vm.dirty_background_ratio=10"
        defaults += " net.ipv4.tcp_retries2=15 net.ipv4.tcp_congestion_control=cubic"
        # In a container they were never set.
        back = f"rm {KERNEL}; sysctl -q {defaults} && sysctl -q --system || true"
        return [Step("reset the kernel settings", back)]
    if all(facts.kernel.get(name, value) == value for name, value in wanted.kernel.items()):
        return []
    # A container may not allow some of them to be set.
    ours = " ".join(
        f"{name}={wanted.kernel[name]}" for name in wanted.kernel if name in facts.kernel
    )
    check = f"{MEMORY_FITS} && " if wanted.kernel.get(memory.OVERCOMMIT) == "2" else ""
    return [Step("apply the kernel settings", f"{check}sysctl -q {ours}")]


def _release(facts: Facts, release: str) -> list[Step]:
    return [] if facts.release == release else [Step(f"install {release}", release=True)]


def _units(config: Config, wanted: Wanted, facts: Facts, release: str) -> list[Step]:
    changed = {file.path for file in wanted.files if _differs(file, facts)}
    steps = cache_plan.firewall(wanted, facts, changed)
    if facts.unread or any(path.startswith("/etc/systemd/") for path in changed):
        steps.append(Step("reload systemd's units", "systemctl daemon-reload"))
    stopped = [
        name
        for name in wanted.units
        if not facts.runs(name) and not (name == PROXY_SOCKET and facts.runs(PROXY))
    ]
    disabled = [
        n for n in wanted.units if n not in facts.units or facts.units[n].enabled != "enabled"
    ]
    old = taken_over(wanted, facts) if FENCE in stopped else None
    steps += [] if old is None else [guarding(wanted, old)]
    if disabled:
        steps.append(Step("enable at boot", f"systemctl enable --quiet {' '.join(disabled)}"))
    restarted = [n for n in _restarted(wanted, facts, changed, release) if n not in stopped]
    for name in stopped:
        if old is None or name not in (FENCE, AGENT):
            steps.append(Step(f"start {name}", _start(name), meets=True))
    steps += [] if old is None else changing_over(config, wanted, old)
    steps += [_restart(config, wanted, facts, n) for n in restarted if n not in cache.UNITS]
    steps += cache_plan.restarts(config, wanted, facts, restarted)
    return steps


def _restart(config: Config, wanted: Wanted, facts: Facts, name: str) -> Step:
    """A proxy is not restarted: a new process takes over its clients, unless the port changed."""
    if name == PROXY and _proxy_listens(config, facts):
        if node_users.moves_proxy(wanted, facts):
            return Step(TAKEOVER, node_users.render_proxy_move(config, wanted), in_turn=True)
        return proxy_takeover(wanted.proxy_writes)
    if name == PROXY and PROXY_SOCKET in wanted.units:
        both = f"{PROXY_SOCKET} {PROXY}"
        command = (
            f"systemctl stop {both}; systemctl start {PROXY_SOCKET} && systemctl start {PROXY}"
        )
        return Step(f"restart {PROXY} on its new port", command)
    if name == FIREWALL:
        # A restart would leave the ports open for a moment, and permanently if it failed.
        return Step(f"reload {name}", f"systemctl reload {name}")
    if name == AGENT:
        return agent_restart()
    return Step(f"restart {name}", f"systemctl restart {name}", in_turn=name == ETCD, meets=True)


def _proxy_listens(config: Config, facts: Facts) -> bool:
    port = config.proxy.port
    return port in facts.listeners or any(each.port == port for each in facts.entry.holders)


def agent_restart() -> Step:
    """Restart the agent. Its primary keeps serving meanwhile, even on a slow machine."""
    return Step(f"restart {AGENT}", restart_agent(), in_turn=True, meets=True, waits=True)


def proxy_takeover(writes: str = "") -> Step:
    """Replace the proxy without disconnecting any client.

    This runs after the nodes' steps. The new proxy must ask the nodes which one is the primary, and
    can't while their agents still use an old certificate or an old port.
    """
    command = take_over_or_restart_proxy(writes) if writes else take_over_proxy()
    return Step(TAKEOVER, command, in_turn=True)


def _fence(config: Config, wanted: Wanted, facts: Facts, release: str) -> list[Step]:
    """A fence reads the heartbeat key only when it starts."""
    is_current = facts.fence == release and not _is_older(FENCE, _FENCE_S_KEY, facts)
    if wanted.role is not Role.DATABASE or not facts.fence or is_current:
        return []
    return [fence_restart(config, wanted)]


def fence_restart(config: Config, wanted: Wanted) -> Step:
    """Restart the fence. The step ends when PostgreSQL answers again."""
    port, user = config.nodes[wanted.name].postgres_port, config.postgres.user
    asked = ["runuser", "-u", user, "--", "psql", "-h", wanted.socket_dir, "-p", str(port)]
    wait = f"until {join([*asked, '-qAtc', 'SELECT 1'])} >/dev/null 2>&1; do sleep 0.2; done"
    command = f"systemctl restart {FENCE} && timeout 120 sh -c {quote(wait)}"
    return Step(FENCE_RESTART, command)


def _start(name: str) -> str:
    """The etcd members wait for each other, so the first start of etcd must not block."""
    block = "--no-block " if name == ETCD else ""
    if name == PROXY_SOCKET:
        # A proxy that keeps failing and restarting may hold the port at this very moment.
        return f"systemctl stop {PROXY}; systemctl restart {name}"
    return f"systemctl reset-failed {name} 2>/dev/null; systemctl restart {block}{name}"


def _restarted(wanted: Wanted, facts: Facts, changed: set[str], release: str) -> list[str]:
    """The units to restart. Never the fence: a new one comes with PostgreSQL's next start."""
    names = {
        name
        for file in wanted.files
        for name in file.restarts
        if file.path in changed or _is_older(name, file.path, facts)
    }
    if node_users.moves_proxy(wanted, facts):
        names.add(PROXY)
    if not facts.firewall:
        # The rules were flushed from outside, but the unit still shows as active.
        names.add(FIREWALL)
    if facts.entry.lacks_rules:
        names.add(CONTROLLER)
    names |= list_former_readers(wanted, facts, release)
    names |= {
        name
        for name in (AGENT, STEWARD, PROXY, CONTROLLER)
        if facts.release != release or _is_older(name, CURRENT, facts)
    }
    # A restart can leave an old release running, however recently the process started.
    names |= {process.unit for process in facts.running.behind(release)}
    return [name for name in wanted.units if name in names and "fence" not in name]


def _is_older(name: str, path: str, facts: Facts) -> bool:
    """Whether the unit started before the file was written, as after an interrupted run."""
    began_s, written_s = facts.began_s.get(name), facts.written_s.get(path)
    return began_s is not None and written_s is not None and written_s > began_s + CLOSE_S


def _told(step: Step) -> str:
    return f"{step.title}, one host after the other" if step.in_turn else step.title


def summary(plans: Sequence[Plan]) -> list[str]:
    """One line for each step, with the hosts that it applies to, in the order of `provision`."""
    order: list[str] = []
    hosts: dict[str, list[str]] = {}
    for in_turn in (False, True):
        for each in plans:
            titles = [_told(step) for step in each.steps if step.in_turn is in_turn]
            for at, title in enumerate(titles):
                if title not in hosts:
                    # It goes before the first of this host's later steps that is listed already.
                    later = (order.index(other) for other in titles[at:] if other in hosts)
                    order.insert(min(later, default=len(order)), title)
                hosts.setdefault(title, []).append(each.name)
    for title in dict.fromkeys(title for each in plans for title in each.in_the_end):
        order.append(title)
        hosts[title] = [each.name for each in plans if title in each.in_the_end]
    return [f"{title}: {', '.join(hosts[title])}" for title in order]
