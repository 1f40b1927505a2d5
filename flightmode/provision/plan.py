"""Turns the difference between a host's actual and desired state into ordered steps. Pure."""

import os.path
from collections.abc import Sequence
from dataclasses import replace
from shlex import join

from flightmode.backups.pgbackrest.settings import PROGRAM
from flightmode.config import Config
from flightmode.config.derived.derived_values import postgres_parameters
from flightmode.model.app import cache
from flightmode.model.app.app_paths import STAGING
from flightmode.model.app.app_paths import USER as APP_USER
from flightmode.model.cluster.etcd_start import GUARD_DIR
from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.model.web import scheduler
from flightmode.model.web.entry_controller_settings import CONTROLLER
from flightmode.model.web.entry_controller_settings import USER as ENTRY_USER
from flightmode.pki.passwords import HEARTBEAT_KEY
from flightmode.provision.adopt.adopt_cutover_script import cutover_steps, start_guard_step
from flightmode.provision.adopt.adopt_obstacles import find_cluster_to_adopt
from flightmode.provision.checks.edits_without_restart import spare_services
from flightmode.provision.checks.host_prerequisite_checks import (
    POSTGRESQL,
    has_custom_data_dir,
    list_host_problems,
    list_units_to_mask,
)
from flightmode.provision.checks.newer_settings import list_unknown_settings
from flightmode.provision.checks.postgres_package_check import find_uncertain_packages
from flightmode.provision.checks.postgres_settings_check import (
    dry_run_command,
    encode_dry_run_input,
    is_db_config_changing,
)
from flightmode.provision.checks.secret_cautions import list_secret_cautions
from flightmode.provision.commands import symlink_safe_commands
from flightmode.provision.commands.apt_install import install_command
from flightmode.provision.commands.locale_generation import USUAL_LOCALE
from flightmode.provision.commands.restart_commands import (
    proxy_takeover_command,
    render_postgres_reload,
    restart_agent_command,
    takeover_or_restart_command,
)
from flightmode.provision.desired import memory_requirements
from flightmode.provision.desired.desired_state import (
    AGENT,
    APP_EDITED,
    ETC,
    ETCD,
    FENCE,
    FIREWALL,
    KERNEL,
    OWN_USER,
    PROXY,
    PROXY_SOCKET,
    STEWARD,
    TOML,
    UNITS,
    WAL_UNITS,
    DesiredFile,
    DesiredHost,
    HostRole,
    Ownership,
)
from flightmode.provision.desired.referenced_files_plan import Present, add_file_copies, list_missing_files
from flightmode.provision.facts.host_facts import CLOCKS, HostFacts, ParentDirState
from flightmode.provision.hooks import load_host_hooks
from flightmode.provision.network import nat, ufw_and_firewalld
from flightmode.provision.packages.install_postgres_packages import NO_DEFAULT_CLUSTER, install_step
from flightmode.provision.step import HostPlan as HostPlan
from flightmode.provision.step import ProvisionStep as ProvisionStep
from flightmode.provision.steps import user_separation
from flightmode.provision.steps.plan_file_removals import list_removed_files, list_units_using_removed
from flightmode.provision.steps.witness_wal_units import adapt_wal_units, list_wal_cautions, plan_wal_cleanup
from flightmode.shell_template import sh

TAKEOVER = f"{PROXY}: hand the clients over to a new process"
FENCE_RESTART = "restart PostgreSQL under a new fence"
_FENCE_S_KEY = f"{ETC}/secrets/{HEARTBEAT_KEY}"
CLOSE_S = 0.1
"""The start of a process is known to a hundredth of a second."""


def plan_host_steps(
    config: Config,
    wanted: DesiredHost,
    facts: HostFacts,
    release: str,
    now_s: float,
    *,
    fence_too: bool = False,
    is_new_cluster: bool = False,
    library: Sequence[ProvisionStep] = (),
) -> HostPlan:
    """Plan one host. `release`: the name of Flightmode's wheels; `now_s`: our wall clock.

    `fence_too`: also replace a fence of another release, which restarts PostgreSQL.
    `library`: the steps for the proxy's library.
    """
    present = frozenset(path for path, held in facts.held.items() if held.digest)
    unfit = _list_obstacles(config, wanted, facts, release, now_s, present)
    if unfit:
        return HostPlan(wanted.name, unfit, ())
    cautions = (*list_wal_cautions(config, wanted, facts), *list_secret_cautions(wanted, facts))
    wanted = adapt_wal_units(config, wanted, facts)
    wanted = spare_services(add_file_copies(wanted, present), facts)
    wanted, parts = nat.adapt_to_nat(wanted) if facts.behind_nat else wanted, load_host_hooks()
    for part in parts:
        wanted = part.adapt_state(config, wanted, facts, release)
    writes = _plan_file_writes(wanted, facts)
    late = [each for each in writes if _needs_new_release(each, facts, release)]
    steps = [
        *_plan_unit_masks(config, wanted, facts),
        *_plan_packages(config, wanted, facts),
        *_plan_users(wanted, facts),
        *library,
        *_plan_directories(wanted, facts),
        *_plan_data_dir_parent(wanted, facts),
        *_plan_settings_check(config, wanted, facts),
        *plan_wal_cleanup(wanted, facts, is_new_cluster=is_new_cluster),
        *_plan_etcd_marker_removal(facts),
        *(each for each in writes if each not in late),
        *_plan_certificate_reload(wanted, facts),
        *_plan_kernel_settings(wanted, facts),
        *_plan_release_install(facts, release),
        *late,
        *_plan_file_removals(wanted, facts),
        *(step for part in reversed(parts) for step in part.plan_removal(wanted, facts)),
        *ufw_and_firewalld.plan_ufw_rules(wanted, facts.front),
        *_plan_systemd_units(config, wanted, facts, release),
        *(_plan_fence_restart(config, wanted, facts, release) if fence_too else ()),
    ]
    firewall = ufw_and_firewalld.describe_suspect_firewalls(facts.front)
    plan = HostPlan(wanted.name, (), tuple(steps), role=wanted.role, has_database=facts.serves is not None)
    plan = replace(plan, firewall=firewall, cautions=cautions)
    for part in parts:
        plan = part.finish_plan(plan, wanted, facts)
    return plan


def _list_obstacles(
    config: Config, wanted: DesiredHost, facts: HostFacts, release: str, now_s: float, present: Present
) -> tuple[str, ...]:
    unfit = list_host_problems(config, wanted, facts, now_s)
    unfit += list_unknown_settings(config, release)
    unfit += tuple(why for part in load_host_hooks() for why in part.list_obstacles(config, wanted, facts))
    unfit += (*list_missing_files(wanted, present), *wanted.conflicts)
    unfit += nat.list_nat_port_conflicts(wanted, config.proxy.port) if facts.behind_nat else ()
    if not facts.release:  # A machine that serves must not block a run that helps the others.
        unfit += tuple(memory_requirements.report_too_little_memory(wanted, facts.memory_mb))
    return unfit


def _plan_etcd_marker_removal(facts: HostFacts) -> list[ProvisionStep]:
    """An older release's `destroy` leaves them.  A new cluster's etcd would take its first start for a loss of data."""
    if not facts.has_etcd_markers or TOML in facts.held or f"{UNITS}/{ETCD}" in facts.held:
        return []
    return [ProvisionStep("remove an earlier cluster's etcd markers", f"rm -rf {GUARD_DIR}")]


def _plan_data_dir_parent(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """A new volume belongs to root, and its future owner exists only at this point in the plan."""
    above, user = os.path.dirname(wanted.data_dir), wanted.postgres_user
    if has_custom_data_dir(wanted) and facts.above_data is ParentDirState.ROOT_S and facts.serves is None:
        # Clones are made beside the data directory. The sticky bit protects other users' files.
        enter = symlink_safe_commands.render_enter_directory(above, user)
        add = sh(t"({enter:raw}\nchgrp {user} . && chmod 1775 .)")
        return [ProvisionStep(f"let {user} create files in {above}", add)]
    if not has_custom_data_dir(wanted) or facts.above_data is not ParentDirState.BARE:
        return []
    make = symlink_safe_commands.render_safe_chown_dir(above, Ownership(0o755, f"{user}:{user}"))
    return [ProvisionStep(f"set up the directory {above}", make)]


def _plan_unit_masks(config: Config, wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Mask units before installing packages: a package starts its service at once (R44)."""
    missing = list_units_to_mask(wanted, facts)
    if find_cluster_to_adopt(wanted, facts) is not None:
        # The old server runs until the new one serves, even across a reboot.
        missing = [name for name in missing if name != POSTGRESQL]
    missing += (name for part in load_host_hooks() for name in part.list_units_to_mask(config, wanted, facts))
    steps = []
    if missing:
        names = " ".join(dict.fromkeys(missing))
        steps.append(ProvisionStep(f"mask {names}", f"systemctl mask --now {names} 2>&1"))
    if wanted.role is HostRole.DATABASE and f"postgresql-{_postgres_major(wanted)}" not in facts.packages:
        steps.append(ProvisionStep("skip Debian's default cluster", NO_DEFAULT_CLUSTER))
    return steps


def _postgres_major(wanted: DesiredHost) -> str:
    return next(n.rpartition("-")[2] for n in wanted.packages if n.startswith("postgresql-"))


def _plan_packages(config: Config, wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    needs = find_uncertain_packages(config, wanted, facts)
    spared = facts.packages.union(needs.packages if needs else ())
    missing = [name for name in wanted.packages if name not in spared]
    if not facts.packages.intersection(CLOCKS):
        missing.append(CLOCKS[0])
    usual = ProvisionStep(f"install {' '.join(missing)}", install_command(missing), debian=True)
    adds_source = facts.trial.adds_source
    # PGDG's pgBackRest may replace an installed one.
    has = facts.packages - {PROGRAM} if adds_source else facts.packages
    postgres = [install_step(needs, adds_source=adds_source, has=has)] if needs else []
    # A new machine may have to open a database that was imported from a provider.
    # Our user comes after this step, so a run that was cut off after the packages repeats it.
    is_new = wanted.role is HostRole.DATABASE and OWN_USER not in facts.users and not facts.has_data
    locale = [ProvisionStep("generate the locale en_US.UTF-8", USUAL_LOCALE)] if is_new else []
    return [*([usual] if missing else []), *postgres, *locale]


def _plan_users(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    make = "useradd --system --user-group --no-create-home --shell /usr/sbin/nologin"
    of_cache = cache.USER if wanted.cache_ports else ""
    of_parts: tuple[str, ...] = (ENTRY_USER if wanted.has_entry else "", APP_USER if wanted.app_files else "")
    of_staging = STAGING.user if wanted.has_staging_site else ""
    of_parts += user_separation.list_users_to_add(wanted)
    return [
        ProvisionStep(f"add the user {name}", sh(t"getent passwd {name} >/dev/null || {make:raw} {name}"))
        for name in (OWN_USER, wanted.staging_user, *of_parts, of_cache, of_staging)
        if name and name not in facts.users
    ]


def _plan_directories(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    steps, deferred = [], user_separation.list_deferred_directories(wanted, facts)
    for path, owned in wanted.directories.items():
        held = facts.held.get(path)
        if path in deferred:
            continue
        if held is None or (held.mode, held.owner) != (owned.mode, owned.owner):
            make = symlink_safe_commands.render_make_directory(path, owned)
            steps.append(ProvisionStep(f"set up the directory {path}", make))
    return steps


def _plan_settings_check(config: Config, wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Check the settings before writing flightmode.toml. With an unknown setting, PostgreSQL
    applies nothing on a reload and does not start."""
    if not is_db_config_changing(wanted, facts) or not postgres_parameters(config):
        return []
    title = "check that PostgreSQL accepts the settings in flightmode.toml"
    return [ProvisionStep(title, dry_run_command(config), encode_dry_run_input(config, wanted.data_dir), writes=False)]


def _plan_file_writes(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    changed = [file for file in wanted.files if facts.lacks_file(file)]
    groups: dict[str, list[DesiredFile]] = {}
    for file in changed:
        groups.setdefault(file.together or file.path, []).append(file)
    return [*_plan_file_validation(changed), *(_write_files_step(tuple(each)) for each in groups.values())]


def _needs_new_release(step: ProvisionStep, facts: HostFacts, release: str) -> bool:
    """Whether the step writes a file that the host's older release must never start with.

    That release may refuse a key of flightmode.toml, evict from the cache by other rules, and lack the cache's relay.
    """
    paths = {TOML, f"{cache.DIRECTORY}/{cache.SERVER_CONF}", f"{UNITS}/{cache.PROXY}"}
    return facts.release not in ("", release) and any(each.path in paths for each in step.files)


def _plan_file_removals(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Remove files only after the release is installed: an older `check` asks for them."""
    there = list_removed_files(wanted, facts)
    return [ProvisionStep(f"remove {_format_paths(there)}", join(["rm", "-f", *there]))] if there else []


def _format_paths(paths: Sequence[str]) -> str:
    """The first path in full, and the names of the others."""
    return ", ".join((paths[0], *map(os.path.basename, paths[1:])))


def _plan_certificate_reload(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    """Reload at once: a standby can't connect to a primary with an expired certificate, and the
    wait for a healthy cluster would never succeed."""
    rooms = (f"{ETC}/tls/", f"{user_separation.OF_POSTGRES}/")
    tls = [file for file in wanted.files if file.path.startswith(rooms)]
    changed = any(facts.lacks_file(file) for file in tls)
    if not (wanted.data_dir and changed and facts.is_unit_active(FENCE)):
        return []
    return [ProvisionStep("reload PostgreSQL's certificates", render_postgres_reload(wanted), writes=False)]


def _write_files_step(files: tuple[DesiredFile, ...]) -> ProvisionStep:
    """One step for a group of files. Files that are already correct are not rewritten."""
    return ProvisionStep(f"write {_format_paths([file.path for file in files])}", files=files)


def _plan_file_validation(files: Sequence[DesiredFile]) -> list[ProvisionStep]:
    """Validate files before writing any: otherwise a bad file would only show at the next boot."""
    return [
        ProvisionStep(f"check that {file.path} is valid", file.judge, file.content, writes=False)
        for file in files
        if file.judge
    ]


def _plan_kernel_settings(wanted: DesiredHost, facts: HostFacts) -> list[ProvisionStep]:
    if not wanted.kernel and KERNEL in facts.held:
        # Remove the file, or its settings would apply again after the next boot.
        defaults = "vm.dirty_ratio=20 vm.dirty_background_ratio=10"
        defaults += " net.ipv4.tcp_retries2=15 net.ipv4.tcp_congestion_control=cubic"
        # In a container they were never set.
        back = f"rm {KERNEL}; sysctl -q {defaults} && sysctl -q --system || true"
        return [ProvisionStep("reset the kernel settings", back)]
    if all(facts.kernel.get(name, value) == value for name, value in wanted.kernel.items()):
        return []
    # A container may not allow some of them to be set.
    ours = " ".join(f"{name}={wanted.kernel[name]}" for name in wanted.kernel if name in facts.kernel)
    return [ProvisionStep("apply the kernel settings", f"sysctl -q {ours}")]


def _plan_release_install(facts: HostFacts, release: str) -> list[ProvisionStep]:
    return [] if facts.release == release else [ProvisionStep(f"install {release}", release=True)]


def _plan_systemd_units(config: Config, wanted: DesiredHost, facts: HostFacts, release: str) -> list[ProvisionStep]:
    changed = {file.path for file in wanted.files if facts.lacks_file(file)}
    parts = load_host_hooks()
    steps = [step for part in parts for step in part.plan_before_start(wanted, facts, changed)]
    if facts.unread or any(path.startswith("/etc/systemd/") for path in changed):
        steps.append(ProvisionStep("reload systemd's units", "systemctl daemon-reload"))
    stopped = [
        name
        for name in wanted.units
        if not facts.is_unit_active(name) and not (name == PROXY_SOCKET and facts.is_unit_active(PROXY))
    ]
    disabled = [n for n in wanted.units if n not in facts.units or facts.units[n].enabled != "enabled"]
    old = find_cluster_to_adopt(wanted, facts) if FENCE in stopped else None
    steps += [] if old is None else [start_guard_step(wanted, old)]
    if disabled:
        steps.append(ProvisionStep("enable at boot", f"systemctl enable --quiet {' '.join(disabled)}"))
    restarted = [n for n in _list_units_to_restart(wanted, facts, changed, release) if n not in stopped]
    for name in stopped:
        if old is None or name not in (FENCE, AGENT):
            steps.append(ProvisionStep(f"start {name}", _start_unit_command(name), meets=True, starts=name))
    steps += [] if old is None else cutover_steps(config, wanted, old)
    steps += [_unit_restart_step(config, wanted, facts, n) for n in restarted if n not in cache.UNITS]
    steps += (step for part in parts for step in part.plan_after_start(config, wanted, facts, restarted))
    return steps


def _unit_restart_step(config: Config, wanted: DesiredHost, facts: HostFacts, name: str) -> ProvisionStep:
    """A proxy is not restarted: a new process takes over its clients, unless the port changed."""
    if name == PROXY and _is_proxy_listening(config, facts):
        if user_separation.needs_proxy_user_change(wanted, facts):
            return ProvisionStep(TAKEOVER, user_separation.render_proxy_user_change(config, wanted), in_turn=True)
        return proxy_takeover_step(wanted.proxy_writes)
    if name == PROXY and PROXY_SOCKET in wanted.units:
        both = f"{PROXY_SOCKET} {PROXY}"
        command = f"systemctl stop {both}; systemctl start {PROXY_SOCKET} && systemctl start {PROXY}"
        return ProvisionStep(f"restart {PROXY} on its new port", command)
    if name == FIREWALL:
        # A restart would leave the ports open for a moment, and permanently if it failed.
        return ProvisionStep(f"reload {name}", f"systemctl reload {name}")
    if name == AGENT:
        return agent_restart_step()
    return ProvisionStep(
        f"restart {name}", f"systemctl restart {name}", in_turn=name == ETCD, meets=True, restarts=name
    )


def _is_proxy_listening(config: Config, facts: HostFacts) -> bool:
    port = config.proxy.port
    return port in facts.listeners or any(each.port == port for each in facts.entry.holders)


def agent_restart_step() -> ProvisionStep:
    """Restart the agent. Its primary keeps serving meanwhile, even on a slow machine."""
    return ProvisionStep(
        f"restart {AGENT}", restart_agent_command(), in_turn=True, meets=True, waits=True, writes=False
    )


def proxy_takeover_step(writes: str = "") -> ProvisionStep:
    """Replace the proxy without disconnecting any client.

    This runs after the nodes' steps. The new proxy must ask the nodes which one is the primary, and
    can't while their agents still use an old certificate or an old port.
    """
    command = takeover_or_restart_command(writes) if writes else proxy_takeover_command()
    return ProvisionStep(TAKEOVER, command, in_turn=True)


def _plan_fence_restart(config: Config, wanted: DesiredHost, facts: HostFacts, release: str) -> list[ProvisionStep]:
    """A fence reads the heartbeat key only when it starts."""
    is_current = facts.fence == release and not _is_unit_older_than_file(FENCE, _FENCE_S_KEY, facts)
    if wanted.role is not HostRole.DATABASE or not facts.fence or is_current:
        return []
    return [fence_restart_step(config, wanted)]


def fence_restart_step(config: Config, wanted: DesiredHost) -> ProvisionStep:
    """Restart the fence. The step ends when PostgreSQL answers again."""
    port, user = config.nodes[wanted.name].postgres_port, config.postgres.user
    asked = ["runuser", "-u", user, "--", "psql", "-h", wanted.socket_dir, "-p", str(port)]
    wait = sh(t"until {[*asked, '-qAtc', 'SELECT 1']} >/dev/null 2>&1; do sleep 0.2; done")
    command = sh(t"systemctl restart {FENCE} && timeout 120 sh -c {wait}")
    return ProvisionStep(FENCE_RESTART, command)


def _start_unit_command(name: str) -> str:
    """The etcd members wait for each other, so the first start of etcd must not block."""
    block = "--no-block " if name == ETCD else ""
    if name == PROXY_SOCKET:
        # A proxy that keeps failing and restarting may hold the port at this very moment.
        return f"systemctl stop {PROXY}; systemctl restart {name}"
    # The later steps need etcd, and the agent's unit does not wait for it.
    wait = f"systemctl start {ETCD}; " if name == AGENT else ""
    return f"{wait}systemctl reset-failed {name} 2>/dev/null; systemctl restart {block}{name}"


def _list_units_to_restart(wanted: DesiredHost, facts: HostFacts, changed: set[str], release: str) -> list[str]:
    """The units to restart. Never the fence: a new one comes with PostgreSQL's next start."""
    names = {
        name
        for file in wanted.files
        for name in file.restarts
        if (file.path in changed and not file.keeps_time) or _is_unit_older_than_file(name, file.path, facts)
    }
    if user_separation.needs_proxy_user_change(wanted, facts):
        names.add(PROXY)
    if not facts.firewall:
        # The rules were flushed from outside, but the unit still shows as active.
        names.add(FIREWALL)
    if facts.entry.lacks_rules:
        names.add(CONTROLLER)
    is_stamped = any(file.stamp for file in wanted.files)
    names |= {name for name in (STEWARD, PROXY) if is_stamped or _is_unit_older_than_file(name, APP_EDITED, facts)}
    names |= list_units_using_removed(wanted, facts)
    names |= {
        name
        for name in (AGENT, STEWARD, PROXY, CONTROLLER, scheduler.UNIT, *WAL_UNITS)
        if facts.release != release or _is_unit_older_than_file(name, CURRENT, facts)
    }
    # A restart can leave an old release running, however recently the process started.
    names |= {process.unit for process in facts.running.list_outdated(release)}
    return [name for name in wanted.units if name in names and "fence" not in name]


def _is_unit_older_than_file(name: str, path: str, facts: HostFacts) -> bool:
    """Whether the unit started before the file was written, as after an interrupted run."""
    began_s, written_s = facts.began_s.get(name), facts.written_s.get(path)
    return began_s is not None and written_s is not None and written_s > began_s + CLOSE_S


def _format_step_title(step: ProvisionStep) -> str:
    return f"{step.title}, one host after the other" if step.in_turn else step.title


def summarize_plans(plans: Sequence[HostPlan]) -> list[str]:
    """One line for each step, with the hosts that it applies to, in the order of `provision`."""
    order: list[str] = []
    hosts: dict[str, list[str]] = {}
    for in_turn in (False, True):
        for each in plans:
            titles = [_format_step_title(step) for step in each.steps if step.in_turn is in_turn]
            for at, title in enumerate(titles):
                if title not in hosts:
                    # It goes before the first of this host's later steps that is listed already.
                    later = (order.index(other) for other in titles[at:] if other in hosts)
                    order.insert(min(later, default=len(order)), title)
                hosts.setdefault(title, []).append(each.name)
    for title in dict.fromkeys(title for each in plans for title in each.final_step_titles):
        order.append(title)
        hosts[title] = [each.name for each in plans if title in each.final_step_titles]
    return [f"{title}: {', '.join(hosts[title])}" for title in order]
