"""What `provision` does for the cache."""

from dataclasses import replace

from flightmode.parts.cache.provision import plan
from flightmode.parts.cache.provision.credentials import add_cache_credentials, cache_machines, cache_tls_dir
from flightmode.parts.cache.provision.desired_state import add_cache
from flightmode.parts.cache.provision.facts import parse_cache_facts, render_facts_script
from flightmode.provision.hooks import HostHooks, StateStage, UninstallStage

HOOKS = HostHooks(
    level=2,
    add_to_bundle=add_cache_credentials,
    tls_dirs=lambda config, home, name: {"cache": cache_tls_dir(home, name)} if name in cache_machines(config) else {},
    add_to_state={StateStage.SERVICES: (add_cache,)},
    render_facts=render_facts_script,
    parse_facts=lambda facts, answer: replace(facts, cache=parse_cache_facts(answer)),
    list_obstacles=plan.list_host_obstacles,
    list_units_to_mask=plan.list_units_to_mask,
    plan_removal=plan.plan_removal,
    plan_before_start=plan.plan_firewall,
    plan_after_start=plan.plan_restarts,
    restart_commands=plan.RESTART_COMMANDS,
    plan_before_reboot=plan.plan_step_down,
    check_services=plan.check_services,
    plan_uninstall={UninstallStage.AFTER_STOP: plan.plan_rules_removal},
)
