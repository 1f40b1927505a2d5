"""`flightmode deploy` and `flightmode rollback`: change the application, machine by machine."""

import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.choose_ci_access import choose_ci_access
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.config.app import Application
from flightmode.config.derived.derive_staging_config import derive_staging_config
from flightmode.errors import RequestWrong
from flightmode.model.app.releases import DeployResult
from flightmode.model.web.staging_site import LOGIN
from flightmode.operations.checks.flight_guard import refuse_known_flight, require_no_flight
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE
from flightmode.parts.app.deploy.orders.commands import CiOrders, OwnerOrders
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.deploy.staging.deploy import StagingDeploy
from flightmode.parts.app.project.git_commit import refuse_other_checkout
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.parts.app.release.image.fetch_image import ImageReference, parse_reference
from flightmode.parts.app.release.image.layer_cache import open_layer_cache
from flightmode.parts.app.release.image.pack import (
    derive_platform,
    pack_built_image,
    pack_registry_image,
    refuse_without_image,
)
from flightmode.parts.app.release.source.pack import pack_release
from flightmode.shell_template import sh

Without = Annotated[
    list[str] | None,
    typer.Option(
        "--without",
        metavar="MACHINE",
        help="Skip a machine that is down. It stays drained until it has the release.",
    ),
]
DespiteFindings = Annotated[
    bool, typer.Option("--despite-findings", help="Deploy despite broken or unsafe settings, or missing files.")
]
Pause = Annotated[
    bool, typer.Option("--pause", help="Show visitors the maintenance page, so that the migration has no time limit.")
]
FromImage = Annotated[
    str | None,
    typer.Option("--image", metavar="REF", help="Deploy this image from a registry. It is fetched here, with skopeo."),
]
ToStaging = Annotated[
    bool, typer.Option("--staging", help="Deploy to the site of [app.staging], against the staging copy.")
]


def deploy(
    context: typer.Context,
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PROJECT]",
            help="Your project's directory, in a git repository. Default: app.project, or else the current one.",
        ),
    ] = None,
    commit: Annotated[str | None, typer.Option("--commit", metavar="REV", help="The commit. Default: HEAD.")] = None,
    image: FromImage = None,
    staging: ToStaging = False,
    despite_findings: DespiteFindings = False,
    pause: Pause = False,
    without: Without = None,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Perform a rolling deploy of a git commit or a container image.

    Each machine builds and checks the release, and one runs the migration. Then each in turn is drained, switched,
    checked and undrained. A release that fails its health check is rolled back. If the migration breaks the old
    release, requests wait, and all machines switch at once. The cluster performs these steps, and the command
    reports progress. If interrupted, run it again.

    With `app.image.dockerfile`, your docker or podman builds the commit on this computer.

    With a tool of your own, `flightmode deploy -- ./release.sh {host}` only drains and checks. It runs your command
    here, once for each machine. {host} is its address, and {name} its name.
    """
    words = words or []
    left_out = tuple(dict.fromkeys(without or ()))
    report = make_progress_printer(json=json, words=err)
    is_command = any("{host}" in word or "{name}" in word for word in words)
    _refuse_wrong_options(words, is_command=is_command, commit=commit, staging=staging, without=left_out)
    if pause and (is_command or staging):
        raise RequestWrong("--pause is for the migration of app.migrate in production", hint="flightmode deploy --help")
    pack = partial(_pack, words, commit, _parse_image(image, words, commit), report)
    if access := choose_ci_access(context):
        _refuse_what_needs_ssh(is_command=is_command, staging=staging)
        ci = CiOrders(access, report, left_out, during_flight, pause)
        packing = run_cancellable(ci.fetch_packing_settings())
        with pack(packing.app, lambda: packing.architecture) as packed:
            _print_result(*_run_timed(ci.deploy_commit(packed, despite_findings=despite_findings)), json=json)
        return
    deployer = Deployer(load_cluster_dir(config), report, left_out, pauses=pause)
    owner = OwnerOrders(deployer, during_flight)
    if is_command:
        _carry_out(owner, partial(deployer.deploy_by_command, words), json=json)
        return
    deployer.refuse_without_app()
    settings = deployer.cluster_dir.config
    site = StagingDeploy(deployer.cluster_dir, report) if staging else None
    if site is not None:
        site.refuse_without_site()
        settings = derive_staging_config(settings)
    send = partial(owner.deploy_commit, despite_findings=despite_findings) if site is None else site.deploy_commit
    with pack(settings.app, lambda: run_cancellable(owner.fetch_architecture())) as packed:
        _carry_out(owner, partial(send, packed), json=json, site=site)


def rollback(
    context: typer.Context,
    release: Annotated[
        str | None,
        typer.Argument(
            metavar="[RELEASE]",
            help="A kept release from `flightmode releases`, or a prefix of its name. Default: the previous one.",
        ),
    ] = None,
    without: Without = None,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
    during_flight: DuringFlight = False,
) -> None:
    """Roll back to the application's previous release, or to a chosen one. Migrations are not reverted.

    The machines delete the newer releases. After an interrupted deploy, the default is the last release that all
    machines had. If the nodes or etcd are unreachable, it falls back to SSH and reports that it skips draining and
    the flight check.
    """
    left_out = tuple(dict.fromkeys(without or ()))
    report = make_progress_printer(json=json, words=err)
    if access := choose_ci_access(context):
        _print_result(*_run_timed(CiOrders(access, report, left_out, during_flight).rollback(release)), json=json)
        return
    deployer = Deployer(load_cluster_dir(config), report, left_out)

    async def run_guarded() -> DeployResult:
        await refuse_known_flight(deployer.cluster_dir, during_flight=during_flight, report=report)
        return await OwnerOrders(deployer, during_flight).rollback(release)

    _print_result(*_run_timed(run_guarded()), json=json, cluster_dir=deployer.cluster_dir)


def _refuse_wrong_options(
    words: Sequence[str], *, is_command: bool, commit: str | None, staging: bool, without: Sequence[str]
) -> None:
    if is_command and commit is not None:
        text = "--commit does not apply to a command of your own"
        raise RequestWrong(text, hint="flightmode deploy --help")
    if staging and (is_command or without):
        text = "--staging deploys a commit to one machine: leave out --without and your own command"
        raise RequestWrong(text, hint="flightmode deploy --help")
    if words[1:] and not is_command:
        text = "name one project, or a command that contains {host}: -- ./release.sh {host}"
        raise RequestWrong(text, hint="flightmode deploy --help")


def _refuse_what_needs_ssh(*, is_command: bool, staging: bool) -> None:
    if is_command or staging:
        text = f"{'--staging' if staging else 'a command of your own'} needs SSH, and {SECRET_VARIABLE} gives none."
        text += "\nRun it without that variable, on a computer that has the cluster's directory."
        raise RequestWrong(text, hint="flightmode deploy --help")


def _parse_image(image: str | None, words: Sequence[str], commit: str | None) -> ImageReference | None:
    if image is None:
        return None
    if words or commit is not None:
        text = "--image deploys a finished image: leave out --commit, the project and your own command"
        raise RequestWrong(text, hint="flightmode deploy --help")
    return parse_reference(image)


def _carry_out(
    owner: OwnerOrders,
    work: Callable[[], Coroutine[Any, Any, DeployResult]],
    *,
    json: bool,
    site: StagingDeploy | None = None,
) -> None:
    """Run the owner's deploy unless the owner is flying, and print its result."""
    cluster_dir = owner.deployer.cluster_dir

    async def run_guarded() -> DeployResult:
        await require_no_flight(cluster_dir, during_flight=owner.during_flight)
        return await work()

    _print_result(*_run_timed(run_guarded()), json=json, cluster_dir=cluster_dir, site=site)


@contextmanager
def _pack(
    words: Sequence[str],
    commit: str | None,
    image: ImageReference | None,
    report: Report,
    app: Application,
    fetch_architecture: Callable[[], str],
) -> Iterator[PackedRelease]:
    """Yield the release.  An image's layers can be read until the block ends."""
    project = Path(*words) if words else app.project or Path()
    revision = "HEAD" if commit is None else commit
    if image is None:
        refuse_without_image(app)
        if not words:
            refuse_other_checkout(project, Path())
    if image is None and app.image is None:
        if app.frontend:
            report(f"building the front end: {app.frontend.command}")
        yield _announce(pack_release(project, revision, app), report)
        return
    chosen = app.image.platform if app.image else None
    platform = chosen or derive_platform(fetch_architecture())
    with open_layer_cache() as cache:
        if image is None:
            yield _announce(pack_built_image(project, revision, app, platform, cache, report), report)
        else:
            yield _announce(pack_registry_image(image, app, platform, cache, report), report)


def _announce(packed: PackedRelease, report: Report) -> PackedRelease:
    report(f"release {packed.release}: {packed.subject}")
    if packed.caution:
        report(Caution(packed.caution))
    return packed


def _run_timed(work: Coroutine[Any, Any, DeployResult]) -> tuple[DeployResult, float]:
    began_s = time.monotonic()
    done = run_cancellable(work)
    return done, time.monotonic() - began_s


def _print_result(
    done: DeployResult,
    took_s: float,
    *,
    json: bool,
    cluster_dir: ClusterDir | None = None,
    site: StagingDeploy | None = None,
) -> None:
    if json:
        print_json(
            {
                "release": done.release or None,
                "previous": done.previous or None,
                "machines": list(done.machines),
                "restarted": list(done.restarted),
                "migrated": done.has_migrated,
                "took_s": round(took_s, 1),
                **({} if site is None else {"url": site.url}),
            }
        )
        return
    if site is not None:
        out.print(f"{done.release} answers at {site.url}; this took {took_s:.0f} s")
        out.print(f"log in as {LOGIN}, with the password in {site.password_file}")
        return
    runs = f"{done.release or 'the application'} runs on {' and '.join(done.machines)}"
    out.print(f"{runs}; this took {took_s:.0f} s" if done.restarted else f"{runs} already")
    for warning in done.warnings:
        err.print(f"warning, as above: {warning}")
    if cluster_dir is not None and done.release and not done.previous:
        for line in list_steps_to_flight(cluster_dir):
            out.print(line)


def list_steps_to_flight(cluster_dir: ClusterDir) -> list[str]:
    """Say what a site lacks after its first deploy, before its owner can leave it alone."""
    config, option, lines = cluster_dir.config, sh(t"--config {cluster_dir.path}"), []
    if config.backup.kind is None:
        lines += [f"- backups: add [backup] to {cluster_dir.path}, then type", f"    flightmode provision {option}"]
    if not config.people:
        lines += ["- alerts: nobody is called if your site fails. Type", f"    flightmode people add owner {option}"]
    heading = ["Still missing for a flight:"] if lines else []
    return [*heading, *lines, f"Before you fly: flightmode preflight {option}"]
