"""Packs an image as a release: one from a registry, or one that is built from a commit."""

import hashlib
import re
from dataclasses import replace
from pathlib import Path

from flightmode.config.app import Application
from flightmode.errors import ProjectUnfit, RequestRefused, RequestWrong
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.image_release import ARCHITECTURES, IMAGE_COMMAND, ImageRelease
from flightmode.operations.local.progress_events import Report
from flightmode.parts.app.release.archive import PackedRelease, read_image, write_image_archive
from flightmode.parts.app.release.image.build_context import export_build_context
from flightmode.parts.app.release.image.build_image import ImageBuild, build_image, find_engine
from flightmode.parts.app.release.image.fetch_image import ImageReference, fetch_image
from flightmode.parts.app.release.image.layer_cache import LayerCache, report_disk_errors


def refuse_without_image(app: Application) -> None:
    """Raise RequestWrong if a deploy without --image has nothing that it could build."""
    if app.image is not None and app.image.dockerfile is None:
        text = "[app.image] has no `dockerfile`, so there is nothing to build.\n"
        text += 'Name an image with --image, or add dockerfile = "Dockerfile" to that table.'
        raise RequestWrong(text, hint="flightmode deploy --help")
    if app.image is None and app.command.strip() == IMAGE_COMMAND:
        text = f'`app.command` is "{IMAGE_COMMAND}", which stands for the CMD of an image, but this deploy has none.\n'
        text += "Name one with --image, add [app.image] with a `dockerfile`, or write your web server's command."
        raise RequestWrong(text, hint="flightmode deploy --help")


def derive_platform(machine: str) -> str:
    """Return the platform for a node's `uname -m`.  Raises RequestRefused."""
    if machine not in ARCHITECTURES:
        text = f"the nodes' architecture is {machine[:20]!r}, and images run only on {' and '.join(ARCHITECTURES)}"
        raise RequestRefused(text, hint="flightmode deploy --help")
    return f"linux/{ARCHITECTURES[machine]}"


def pack_registry_image(
    reference: ImageReference, app: Application, platform: str, cache: LayerCache, report: Report
) -> PackedRelease:
    """Fetch the image.  The result can be read while the cache is open.  Raises ImageUnavailable, ProjectUnfit."""
    report(f"fetching {reference} for {platform}")
    with report_disk_errors(cache.directory):
        image, digest = fetch_image(reference, platform, cache)
        cache.remember_image()
    archive = _write_archive(image, app)
    release = f"image-{digest[:12]}-{_hash_recipe(archive, app)}"
    return PackedRelease(release, "", image.source, archive, read_chunk=cache.read_chunk)


def pack_built_image(
    project: Path, revision: str, app: Application, platform: str, cache: LayerCache, report: Report
) -> PackedRelease:
    """Build the commit.  The result can be read while the cache is open.  Raises ImageBuildFailed, and as above."""
    assert app.image is not None
    assert app.image.dockerfile is not None
    with report_disk_errors(cache.directory), export_build_context(project, revision, app.image.dockerfile) as context:
        engine = find_engine()
        source = f"{app.image.dockerfile} of commit {context.commit[:12]}"
        report(f"building {source} for {platform}, with {engine}")
        tag = _name_lasting_tag(project, app)
        build = ImageBuild(context.directory, context.dockerfile, platform, app.image.options, tag, source)
        image = build_image(engine, build, cache)
        cache.remember_image()
    archive = _write_archive(image, app)
    release = f"{context.commit[:12]}-{_hash_recipe(archive, app)}"
    return PackedRelease(release, context.commit, context.subject, archive, context.caution, cache.read_chunk)


def _name_lasting_tag(project: Path, app: Application) -> str:
    name = re.sub("[^A-Za-z0-9]", "_", project.resolve().name)[:100] or "project"
    return name if app.instance == PRODUCTION else f"{name}-staging"


def _write_archive(image: ImageRelease, app: Application) -> bytes:
    if app.image is not None:
        image = replace(image, port=app.image.port)
    if app.image is not None and app.image.entrypoint is not None:
        image = replace(image, entrypoint=app.image.entrypoint)
    if app.command.strip() == IMAGE_COMMAND and not any((*image.entrypoint, *image.cmd)):
        raise ProjectUnfit(
            f"{image.source} has neither an ENTRYPOINT nor a CMD, so nothing would run.\n"
            "Add a CMD to its Dockerfile, or write your web server's command into `app.command`."
        )
    archive = write_image_archive(image)
    # This refuses what the machines would, before anything is uploaded.
    read_image(archive)
    return archive


def _hash_recipe(archive: bytes, app: Application) -> str:
    """Hash what decides what a deploy does.  Two builds of a commit may differ, and must not share a name."""
    words = (hashlib.sha256(archive).hexdigest(), app.build, app.migrate, app.database)
    return hashlib.sha256("\0".join(words).encode()).hexdigest()[:12]
