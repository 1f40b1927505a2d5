"""Tests the cache of layers, the layouts of `docker save`, and the references of --image."""

import gzip
import hashlib
import io
import json
from pathlib import Path

import pytest

from flightmode.errors import ImageUnavailable, ProjectUnfit, RequestWrong
from flightmode.model.app.image_release import ImageLayer
from flightmode.parts.app.release.image.build_image import read_saved_image
from flightmode.parts.app.release.image.fetch_image import parse_reference
from flightmode.parts.app.release.image.layer_cache import KEPT_IMAGES, LayerCache, open_layer_cache
from tests.images import Entry, compress, symlink, write_tar

TAR = write_tar({"a": "b"})
DIFF_ID = hashlib.sha256(TAR).hexdigest()


@pytest.fixture(autouse=True)
def blobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "flightmode/images/blobs/sha256"


def add_image(cache: LayerCache, tar: bytes) -> ImageLayer:
    layer = cache.add_layer(io.BytesIO(tar), hashlib.sha256(tar).hexdigest())
    cache.remember_image()
    return layer


def test_a_layer_is_compressed_once_and_again_if_it_is_damaged(blobs: Path) -> None:
    with open_layer_cache() as cache:
        layer = add_image(cache, TAR)
        assert cache.directory.stat().st_mode & 0o077 == 0
        assert cache.add_layer(io.BytesIO(b"not read"), DIFF_ID) == layer
        next(blobs.iterdir()).write_bytes(b"damaged")
        with pytest.raises(ImageUnavailable, match="has changed"):
            cache.read_chunk(layer.chunks[0])
        with pytest.raises(ProjectUnfit, match="is damaged"):
            cache.add_layer(io.BytesIO(b"another"), DIFF_ID)
        assert add_image(cache, TAR) == layer
        assert gzip.decompress(cache.read_chunk(layer.chunks[0])) == TAR


def test_old_images_go_when_no_deploy_reads_them(blobs: Path) -> None:
    with open_layer_cache() as slow:
        layer = add_image(slow, TAR)
        for number in range(KEPT_IMAGES + 2):
            with open_layer_cache() as cache:
                add_image(cache, write_tar({"a": str(number)}))
        assert slow.read_chunk(layer.chunks[0])
    assert len(list(blobs.iterdir())) == KEPT_IMAGES


@pytest.mark.parametrize(
    "layers",
    [
        {"1/layer.tar": TAR, "2/layer.tar": symlink("../1/layer.tar")},
        {f"blobs/sha256/{DIFF_ID}": TAR},
        {"blobs/sha256/of-containerd": compress(TAR, "gzip")},
    ],
)
def test_each_layout_of_docker_save_is_read(layers: dict[str, bytes | Entry], tmp_path: Path) -> None:
    rootfs = {"diff_ids": [f"sha256:{DIFF_ID}"] * len(layers)}
    config = {"os": "linux", "architecture": "arm64", "config": {"Cmd": ["a"], "Entrypoint": None}, "rootfs": rootfs}
    manifest = [{"Config": "config", "Layers": list(layers)}]
    path = tmp_path / "saved.tar"
    path.write_bytes(write_tar({**layers, "config": json.dumps(config), "manifest.json": json.dumps(manifest)}))
    with open_layer_cache() as cache:
        image = read_saved_image(path, "", "linux/arm64", cache)
        assert [gzip.decompress(cache.read_chunk(layer.chunks[0])) for layer in image.layers] == [TAR] * len(layers)
        with pytest.raises(ProjectUnfit, match="the machines need linux/amd64"):
            read_saved_image(path, "", "linux/amd64", cache)
        path.write_bytes(path.read_bytes()[:1000])
        with pytest.raises(ImageUnavailable, match="can't be read"):
            read_saved_image(path, "", "linux/arm64", cache)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("shop", "shop:latest"),
        ("docker://r.test:5000/jo/shop:v1.2", "r.test:5000/jo/shop:v1.2"),
        (f"r.test/shop:v1@sha256:{DIFF_ID}", f"r.test/shop@sha256:{DIFF_ID}"),
    ],
)
def test_a_reference_is_read_as_docker_does(typed: str, meant: str) -> None:
    assert str(parse_reference(typed)) == meant


@pytest.mark.parametrize("typed", ["", "-x", "jo:SECRET@r.test/shop", "https://r.test/shop", "shop@sha256:12", "a b"])
def test_a_wrong_reference_is_not_repeated(typed: str) -> None:
    with pytest.raises(RequestWrong) as refused:
        parse_reference(typed)
    assert "SECRET" not in refused.value.message
