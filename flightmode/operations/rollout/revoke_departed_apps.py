"""Revokes the certificates of application machines that were removed, or replaced under their name."""

from collections.abc import Collection, Mapping, Sequence

from flightmode.errors import BundleMissing, HostUnfit, StepFailed
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import record_left_secrets, warn_of_left_secrets
from flightmode.pki.app_certificates import find_missing_ca_key
from flightmode.pki.revocation import revoke_app_certificates
from flightmode.provision.desired.desired_state import AUTHORITY
from flightmode.provision.plan import HostPlan
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh


async def revoke_departed_apps(
    cluster_dir: ClusterDir,
    certified: Collection[str],
    plans: Sequence[HostPlan],
    remotes: Mapping[str, RemoteHost],
    report: Report,
    *,
    is_restored: bool = False,
) -> bool:
    """Return whether something was revoked, which outdates the plans.  Raises BundleMissing, StepFailed.

    `certified` had a certificate before this run.  If such a machine is blank, another disk may have its key.
    """
    config, home = cluster_dir.config, cluster_dir.home
    skipped = sorted(config.nodes.keys() - {each.name for each in plans})
    is_new = not skipped and not any(each.has_database for each in plans)
    if is_new and not is_restored:
        return False
    staying = [name for name in certified if name in config.provision.apps]
    blank = [name for name in staying if name in remotes and await is_blank_host(name, remotes[name])]
    key = find_missing_ca_key(home)
    if key is not None and blank and not is_new:  # A restore must not wait for that key.
        text = f"{blank[0]} is a new machine, and its new certificate needs {key}. "
        raise BundleMissing(
            f"{text}Put that file back for this one run", hint="flightmode provision", changed_nothing=True
        )
    departed = [name for name in certified if name in blank or name not in staying]
    for name in departed:
        record_left_secrets(cluster_dir.path, name)
        warn_of_left_secrets(name, report)
    if key is not None:
        if blank:
            text = f"{key} is missing, so the old certificates of {', '.join(blank)} stay valid. "
            report(Caution(f"{text}Put that file back afterwards, and run `flightmode secrets renew`"))
        return False  # A later run revokes a removed one.  Until then, the API refuses its name.
    for name in departed:
        revoke_app_certificates(home, name, is_now_node=name in config.nodes)
        text = f"this command revokes the earlier certificates of {name}. Update your copies of {home} afterwards"
        rest = f". They still work at {', '.join(skipped)}, until `flightmode provision` has run there"
        report(Caution(text + rest if skipped else text))
    return bool(departed)


async def refuse_blank_apps(cluster_dir: ClusterDir, remotes: Mapping[str, RemoteHost]) -> None:
    """Raise HostUnfit for a blank application machine, because only `provision` revokes its predecessor."""
    for name in cluster_dir.config.provision.apps:
        if name in remotes and await is_blank_host(name, remotes[name]):
            text = f"{name} has no Flightmode yet. Take it out of flightmode.toml, and upgrade. "
            hint = sh(t"sensible-editor {cluster_dir.path}")
            raise HostUnfit(f"{text}Then put it back, and run `flightmode provision`", hint=hint)


async def is_blank_host(name: str, remote: RemoteHost) -> bool:
    """Whether the machine has no certificates yet.  Raises StepFailed."""
    done = await remote.run(f"test -s {AUTHORITY}")
    if done.status not in (0, 1):
        raise StepFailed(f"{name}: can't look for {AUTHORITY}: {done.err.strip()}")
    return done.status == 1
