"""Writes `image.tar.gz` and `release.tar.gz`: the archives of an image, and of source code with its plan."""

import io
import sys
import tarfile
from dataclasses import replace
from pathlib import Path

from samples import build_sample

from flightmode.model.app.image_release import ImageLayer, ImageRelease
from flightmode.parts.app.operations.release_archive import write_archive, write_image_archive
from flightmode.parts.app.project.build_plan import BuildPlan

into = Path(sys.argv[1])
layers = (ImageLayer("a" * 64, 20_000_000, ("b" * 64, "c" * 64)),)
(into / "image.tar.gz").write_bytes(
    write_image_archive(replace(build_sample(ImageRelease), architecture="amd64", layers=layers))
)

commit = io.BytesIO()
with tarfile.open(fileobj=commit, mode="w") as tar:
    tar.addfile(tarfile.TarInfo("shop.py"))
plan = build_sample(BuildPlan)
plan = replace(plan, directory=".", uv_version=">=0.5", python=type(plan.python)())
(into / "release.tar.gz").write_bytes(write_archive(commit.getvalue(), plan, "dist", {"app.js": b"alert(1)"}, {}))
