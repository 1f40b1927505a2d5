"""Builds an image with the user's docker or podman, and reads it into the cache.

Each project has one lasting tag in the engine, so that the next build can reuse its layers.  Each build also has a
temporary tag, so that two builds at the same time never read each other's image.
"""

import os
import secrets
import shutil
import subprocess
import sys
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from flightmode.errors import ImageBuildFailed, ImageUnavailable, ProjectUnfit
from flightmode.model.app.image_release import ImageRelease
from flightmode.parts.app.release.image.image_documents import (
    ImageConfig,
    SavedImage,
    explain_other_platform,
    parse_document,
)
from flightmode.parts.app.release.image.layer_cache import LayerCache

_ENGINES: Final = ("docker", "podman")
_REPOSITORY: Final = "localhost/flightmode-build"
_INFO_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class ImageBuild:
    """What to build."""

    context: Path
    dockerfile: Path
    platform: str
    options: tuple[str, ...]
    tag: str
    """The project's lasting tag."""
    source: str
    """Names the Dockerfile and its commit, for messages."""


def find_engine() -> str:
    """Return the first engine that answers.  Raises ImageUnavailable."""
    causes = list[str]()
    for engine in _ENGINES:
        if shutil.which(engine) is None:
            causes.append(f"{engine} is not installed")
            continue
        try:
            done = _run_quietly(engine, "info", timeout_s=_INFO_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            causes.append(f"`{engine} info` has not answered within {_INFO_TIMEOUT_S:.0f} s")
            continue
        if done.returncode == 0:
            return engine
        causes.append(f"`{engine} info` has failed: {_summarize_error(done)}")
    raise ImageUnavailable(
        "`app.image.dockerfile` needs docker or podman on this computer:\n  " + "\n  ".join(causes) + "\n"
        "Install or start one of them, or deploy an image from a registry with --image."
    )


def build_image(engine: str, build: ImageBuild, cache: LayerCache) -> ImageRelease:
    """Build the image, and store its layers.  Raises ImageBuildFailed, ImageUnavailable, ProjectUnfit."""
    temporary_tag = f"{_REPOSITORY}:run-{secrets.token_hex(8)}"
    replaced_tag = f"{temporary_tag}-replaced"
    lasting_tag = f"{_REPOSITORY}:{build.tag}"
    try:
        _run_build(engine, build, temporary_tag)
        # Keep a tag on the previous image, so that `rmi` below can delete it.  It stays if the user has tagged it too.
        _run_quietly(engine, "tag", lasting_tag, replaced_tag)
        _run_quietly(engine, "tag", temporary_tag, lasting_tag)
        with cache.open_scratch() as scratch:
            _save_image(engine, temporary_tag, scratch / "image.tar")
            return read_saved_image(scratch / "image.tar", build.source, build.platform, cache)
    finally:
        for tag in (temporary_tag, replaced_tag):
            _run_quietly(engine, "rmi", tag)


def read_saved_image(path: Path, source: str, platform: str, cache: LayerCache) -> ImageRelease:
    """Read what `docker save` has written.  Both its old layout and its OCI layout have a manifest.json."""
    try:
        with tarfile.open(path, "r:") as archive:
            images = parse_document(list[SavedImage], _open_member(archive, "manifest.json").read())
            if len(images) != 1:
                raise ProjectUnfit(f"the build has made {len(images)} images, and must make one")
            config = parse_document(ImageConfig, _open_member(archive, images[0].config).read())
            if config.name != platform:
                raise explain_other_platform("the image that was built", [config], platform)
            names = images[0].layers
            pairs = zip(names, config.list_diff_ids(len(names)), strict=True)
            layers = [cache.add_layer(_open_member(archive, name), diff_id) for name, diff_id in pairs]
    except tarfile.TarError as failure:
        raise ImageUnavailable(f"the image that the engine has saved can't be read: {failure}") from None
    return config.describe_release(source, layers)


def _open_member(archive: tarfile.TarFile, name: str) -> IO[bytes]:
    """Open a file of the tar.  Links are followed, because the old layout has one for a layer that occurs twice."""
    try:
        member = archive.extractfile(name)
    except KeyError:
        member = None
    if member is None:
        raise tarfile.ReadError(f"it lacks {name}")
    return member


def _run_build(engine: str, build: ImageBuild, tag: str) -> None:
    words = [engine, "build", f"--platform={build.platform}", f"--file={build.dockerfile}", f"--tag={tag}"]
    words += [*build.options, "."]
    # In its default format, podman ignores SHELL and ONBUILD.
    variables = {"BUILDAH_FORMAT": "docker", **os.environ}
    # The output goes to standard error, because standard output is reserved for the result of the deploy.
    status = subprocess.run(
        words, cwd=build.context, env=variables, stdin=subprocess.DEVNULL, stdout=sys.__stderr__, check=False
    ).returncode
    if status != 0:
        raise ImageBuildFailed(
            f"`{engine} build` has failed (exit status {status}). Its output is above.\n"
            f"It ran for {build.platform}, in a clean copy of the commit. Try it in a fresh clone. "
            '"exec format error" means that the engine can\'t emulate that platform.',
            hint="git clone . ../fresh-clone",
        )


def _save_image(engine: str, tag: str, path: Path) -> None:
    with path.open("wb") as saved:
        done = subprocess.run(
            [engine, "save", tag], stdin=subprocess.DEVNULL, stdout=saved, stderr=subprocess.PIPE, check=False
        )
    if done.returncode != 0:
        raise ImageUnavailable(
            f"`{engine} save` has failed: {_summarize_error(done)}\n"
            'If your buildx builder does not load its images into Docker, add "--load" to `app.image.options`.'
        )


def _run_quietly(*words: str, timeout_s: float | None = None) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_s, check=False)


def _summarize_error(done: subprocess.CompletedProcess[bytes]) -> str:
    lines = done.stderr.decode(errors="replace").strip().splitlines()
    return " ".join(lines[-2:]) or f"exit status {done.returncode}"
