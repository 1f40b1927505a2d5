"""Packs one git commit as a release that the machines build from source.  It runs on the user's computer."""

import hashlib
from collections.abc import Mapping
from pathlib import Path

from flightmode.config.app import Application
from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.draft.ignored_build_steps import (
    SourceBuild,
    describe_ignored_steps,
    describe_unused_hooks,
)
from flightmode.parts.app.project.git_commit import ExportedCommit, export_commit
from flightmode.parts.app.project.rules.build_plan import BuildPlan, is_default_plan, plan_build
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.requirements import drop_editable_marks
from flightmode.parts.app.release.archive import PackedRelease, write_archive
from flightmode.parts.app.release.source.frontend import build_frontend


def pack_release(project: Path, revision: str, app: Application) -> PackedRelease:
    """Pack the project as it is in that commit.  Raises ProjectUnfit, FrontendFailed."""
    export = export_commit(project, revision)
    plan = _check_and_plan(export, app)
    frontend_folder = ""
    frontend_files = dict[str, bytes]()
    if app.frontend:
        frontend_folder = export.project.path_from_root(app.frontend.output)
        frontend_files = build_frontend(export.export_repository_for_frontend(), export.prefix, app.frontend)
    release = _name_release(export, plan, app, frontend_folder, frontend_files)
    subject = export.read_subject()
    archive = write_archive(export.tar, plan, frontend_folder, frontend_files, drop_editable_marks(export.project))
    warnings = [export.describe_uncommitted_changes(includes_workspace=True), *describe_left_out(export.project, app)]
    return PackedRelease(release, export.commit, subject, archive, "\n".join(warnings).strip())


def check_project(directory: Path, app: Application, revision: str = "HEAD") -> BuildPlan:
    """Check the commit as `pack_release` does, but build and pack nothing.  Raises ProjectUnfit."""
    return _check_and_plan(export_commit(directory, revision), app)


def describe_left_out(project: ProjectFiles, app: Application) -> list[str]:
    """Return warnings about the build steps that the project declares and that a build from source does not run."""
    build = SourceBuild(f"{app.migrate}\n{app.build}", app.packages, app.frontend is not None)
    return [*describe_unused_hooks(project, app.build, app.migrate), *describe_ignored_steps(project, build)]


def _check_and_plan(export: ExportedCommit, app: Application) -> BuildPlan:
    export.refuse_incomplete()
    export.refuse_cluster_secrets()
    frontend_folder = export.project.path_from_root(app.frontend.output) if app.frontend else ""
    if frontend_folder.partition("/")[0] in (".", "..") or frontend_folder == export.project.directory:
        raise ProjectUnfit(
            f"`app.frontend.output` is no folder inside {export.label}.\n"
            "Let the front end's build write into your project, and name that folder."
        )
    try:
        return plan_build(export.project, app.python_packages)
    except ProjectUnfit as error:
        raise type(error)(f"{export.label}: {error.message}", hint=error.hint_text) from None


def _name_release(
    export: ExportedCommit, plan: BuildPlan, app: Application, frontend_folder: str, frontend_files: Mapping[str, bytes]
) -> str:
    """Return the start of the commit's ID, and a hash of everything else that decides what the deploy does.

    A machine builds and migrates a release only once.  So the same commit needs a new name when these inputs change.
    """
    # An older Flightmode may have built this commit without its lock or its Python.
    plan_mark = () if is_default_plan(plan) else ("by plan",)
    inputs_hash = _hash_words(export.prefix, app.build, app.migrate, app.database, *plan_mark)[:4]
    if frontend_files or app.python_packages:
        # Two builds of one commit may differ.  One name must never stand for both.
        checksums = (f"{hashlib.sha256(content).hexdigest()} {path}" for path, content in frontend_files.items())
        inputs_hash += _hash_words(*app.python_packages, frontend_folder, *checksums)[:8]
    return f"{export.commit[:12]}-{inputs_hash}"


def _hash_words(*words: str) -> str:
    return hashlib.sha256("\0".join(words).encode(errors="surrogateescape")).hexdigest()
