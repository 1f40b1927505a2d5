"""What `provision` does for the staging copy."""

from flightmode.parts.staging.provision.desired_state import add_staging_copy, plan_copy_removal
from flightmode.parts.staging.provision.site_password import add_site_password
from flightmode.provision.hooks import HostHooks, StateStage, UninstallStage

HOOKS = HostHooks(
    level=0,
    add_to_bundle=add_site_password,
    add_to_state={StateStage.BASE: (add_staging_copy,)},
    plan_uninstall={UninstallStage.AFTER_STOP: plan_copy_removal},
)
