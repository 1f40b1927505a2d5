"""Gets a release's archive from the machines that have built it, and discards builds of another archive.

A machine of the application may have been taken over, so its copy counts only if the digest is known.
"""

from collections.abc import Sequence

from flightmode.errors import DeployUnfinished
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.steps import ForgetBuild, SendArchive
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.shell_template import sh


async def fetch_archive(machines: DeployMachines, release: str, digest: str) -> bytes:
    """Return the archive, preferably from a database node.  Raises DeployUnfinished.

    `digest` is empty if the record has none for this release, as in its first format.
    """
    holders = [name for name in machines.links if release in machines.seen[name].built]
    unproven = list[str]()
    for name in sorted(holders, key=lambda holder: not machines.is_node(holder)):
        archive = await machines.download_file(name, SendArchive(release))
        if archive is None:
            continue
        if digest:
            is_proven = compute_digest(archive) == digest
        else:
            is_proven = machines.is_node(name) or machines.digests.has_archive(release, archive)
        if is_proven:
            return archive
        unproven.append(name)
    text = f"no machine has the source of {release} any more."
    if unproven:
        lacking = [machine.name for machine in machines.present if release not in machine.built]
        text = (
            f"{' and '.join(lacking) or 'the cluster'} can't get {release} from {' or '.join(unproven)}. "
            "That copy may have been changed, because it does not have a known digest."
        )
    commit = release.partition("-")[0]
    option = t"--help" if commit == "image" else t"--commit {commit}"
    raise DeployUnfinished(f"{text} Deploy it from your project.", hint=sh(t"flightmode deploy {option}"))


async def find_other_builds(machines: DeployMachines, release: str, digest: str) -> list[str]:
    """Return the machines that have built another archive under this name, before they missed its deploy."""
    if not digest:
        return []
    digest_by_machine = await machines.read_archive_digests(release)
    return [name for name in machines.present_names if digest_by_machine.get(name, "") not in ("", digest)]


async def forget_builds(machines: DeployMachines, release: str, names: Sequence[str]) -> None:
    """Make these machines build the release again.  Raises DeployUnfinished if one runs its build."""
    for name in names:
        if machines.seen[name].current == release:
            text = f"{name} runs another archive under the name {release}. Deploy a new commit."
            raise DeployUnfinished(text, hint="flightmode deploy --help")
        machines.report(Caution(f"{name} has built another archive as {release}, and must build it again."))
        await machines.try_step(name, ForgetBuild(release))
        await machines.read_state()
        if release in machines.seen[name].built:
            raise DeployUnfinished(f"{name} can't remove its build of {release}")
