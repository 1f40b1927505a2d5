"""What `provision` does for the application and its staging site."""

from dataclasses import replace

from flightmode.parts.app.deploy.provision import plan, removal
from flightmode.parts.app.deploy.provision.facts import SCRIPT, parse_app_facts
from flightmode.parts.app.deploy.staging.provision import add_staging_site
from flightmode.parts.app.machines.provision.desired_state import add_app, add_environment
from flightmode.parts.app.machines.provision.firewall import add_app_firewall, guard_host_ports
from flightmode.parts.app.machines.provision.last_copy_of_secrets import list_secret_obstacles
from flightmode.parts.app.machines.provision.runner_units import add_release_runner, add_runner_credentials
from flightmode.parts.app.workers.provision.monitoring import add_worker_watch
from flightmode.provision.hooks import HostHooks, StateStage, UninstallStage

HOOKS = HostHooks(
    level=3,
    add_to_bundle=lambda config, home, machine, bundle: add_runner_credentials(
        config, home, machine, add_environment(config, home, machine, bundle)
    ),
    add_to_state={
        StateStage.WEB: (add_app, add_worker_watch, add_release_runner),
        StateStage.SERVICES: (add_staging_site,),
        StateStage.LAST: (add_app_firewall,),
    },
    render_facts=lambda _host: SCRIPT,
    parse_facts=lambda facts, answer: replace(facts, app=parse_app_facts(answer)),
    list_obstacles=list_secret_obstacles,
    adapt_state=lambda config, host, facts, release: plan.merge_idle_app_files(
        config, guard_host_ports(host), facts, release
    ),
    plan_removal=removal.plan_site_removal,
    plan_after_start=plan.plan_app_steps,
    plan_before_reboot=plan.plan_finishing_tasks,
    finish_plan=lambda made, host, facts: replace(made, app=plan.find_remaining_work(host, facts)),
    plan_uninstall={UninstallStage.BEFORE_STOP: removal.plan_full_removal},
)
