"""What `provision` does for the web entry."""

from dataclasses import replace

from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.parts.entry.haproxy.provision.files import entry_tls_dir
from flightmode.parts.entry.haproxy.provision.nginx_unit import add_nginx
from flightmode.parts.entry.haproxy.provision.scheduler_unit import add_scheduler
from flightmode.parts.entry.provision import host_facts, plan
from flightmode.parts.entry.provision.desired_state import add_web_entry
from flightmode.parts.entry.provision.operator_files import add_entry_files
from flightmode.provision.hooks import HostHooks, StateStage, UninstallStage

HOOKS = HostHooks(
    level=1,
    add_to_bundle=add_entry_files,
    tls_dirs=lambda config, home, name: {"entry": entry_tls_dir(home, name)} if name in entry_machines(config) else {},
    add_to_state={StateStage.BASE: (add_web_entry,), StateStage.WEB: (add_nginx, add_scheduler)},
    render_facts=host_facts.build_facts_script,
    parse_facts=lambda facts, answer: replace(facts, entry=host_facts.parse_facts(answer)),
    list_units_to_mask=plan.list_units_to_mask,
    finish_plan=lambda made, host, facts: replace(made, loses_entry=facts.entry.is_installed and not host.has_entry),
    check_services=lambda _config, host: [plan.SERVICE_CHECK] if host.has_entry else [],
    plan_uninstall={
        UninstallStage.FIRST: plan.plan_dropped_removal,
        UninstallStage.AFTER_STOP: plan.plan_stopped_removal,
    },
)
