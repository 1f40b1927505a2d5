"""Packs one git commit as a release that the machines build from source."""

import hashlib
from pathlib import Path

from flightmode.config.app import Application
from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.ignored_build_steps import SourceBuild, describe_ignored_steps
from flightmode.parts.app.project.git_commit import (
    GitExport,
    describe_uncommitted,
    export_commit,
    find_outward_links,
    find_repository_root,
    hash_words,
    read_subject,
    refuse_holes,
    refuse_secrets,
    run_git,
)
from flightmode.parts.app.project.rules.build_plan import BuildPlan, is_default_plan, plan_build
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.heroku_hooks import describe_unused_hooks
from flightmode.parts.app.project.rules.requirements import drop_editable_marks
from flightmode.parts.app.release.archive import PackedRelease, write_archive
from flightmode.parts.app.release.source.frontend import build_frontend


def check_project(directory: Path, app: Application, revision: str = "HEAD") -> BuildPlan:
    """Raise ProjectUnfit for whatever would stop a deploy, without a server or a build."""
    return _check_export(export_commit(directory, revision), app)


def _check_export(export: GitExport, app: Application) -> BuildPlan:
    what = export.what
    refuse_holes(export, find_outward_links(export.tar))
    refuse_secrets(export.tar, what, "Your application")
    output = export.project.path_from_root(app.frontend.output) if app.frontend else ""
    if output.partition("/")[0] in (".", "..") or output == export.project.directory:
        raise ProjectUnfit(
            f"`app.frontend.output` is no folder inside {what}.\n"
            "Let the front end's build write into your project, and name that folder."
        )
    try:
        return plan_build(export.project, app.python_packages)
    except ProjectUnfit as unfit:
        raise type(unfit)(f"{what}: {unfit.message}", hint=unfit.hint_text) from None


def pack_release(project: Path, revision: str, app: Application) -> PackedRelease:
    """Pack the project as it is in that commit.  Raises ProjectUnfit, FrontendFailed."""
    export = export_commit(project, revision)
    plan, commit, what = _check_export(export, app), export.commit, export.what
    # An older Flightmode may have built this commit without its lock or its Python.
    mark = () if is_default_plan(plan) else ("by plan",)
    recipe = hash_words(export.prefix, app.build, app.migrate, app.database, *mark)[:4]
    folder, files = "", dict[str, bytes]()
    if app.frontend:
        folder = export.project.path_from_root(app.frontend.output)
        top = find_repository_root(project, export.prefix)
        whole = run_git(top, f"{what} can't be packed", "archive", "--format=tar", commit)
        refuse_secrets(whole, what, "The front end's build")
        files = build_frontend(whole, export.prefix, app.frontend)
    if files or app.python_packages:
        # Two builds of one commit may differ.  One name must never stand for both.
        sums = (f"{hashlib.sha256(data).hexdigest()} {name}" for name, data in files.items())
        recipe += hash_words(*app.python_packages, folder, *sums)[:8]
    subject = read_subject(project, export)
    archive = write_archive(export.tar, plan, folder, files, drop_editable_marks(export.project))
    uncommitted = describe_uncommitted(find_repository_root(project, export.project.directory))
    caution = "\n".join((uncommitted, *describe_left_out(export.project, app))).strip()
    return PackedRelease(f"{commit[:12]}-{recipe}", commit, subject, archive, caution)


def describe_left_out(project: ProjectFiles, app: Application) -> list[str]:
    """Return warnings about what the project declares, and its build from source leaves out."""
    build = SourceBuild(f"{app.migrate}\n{app.build}", app.packages, app.frontend is not None)
    return [*describe_unused_hooks(project, app.build, app.migrate), *describe_ignored_steps(project, build)]
