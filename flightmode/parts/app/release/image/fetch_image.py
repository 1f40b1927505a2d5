"""Fetches an image from a registry, with the user's skopeo.

skopeo finds the credentials of `skopeo login`, `podman login` and `docker login`.  It does not read Docker's
`credsStore`, where Docker Desktop keeps them.
"""

import hashlib
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from flightmode.errors import ImageUnavailable, RequestWrong
from flightmode.model.app.image_release import ImageLayer, ImageRelease
from flightmode.parts.app.release.image.image_documents import (
    Descriptor,
    ImageConfig,
    Index,
    Manifest,
    Platform,
    explain_other_platform,
    parse_document,
)
from flightmode.parts.app.release.image.layer_cache import LayerCache
from flightmode.shell_template import sh

_REFERENCE: Final = re.compile(
    r"(?:docker://)?(?P<repository>(?:(?:[A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\])(?::[0-9]+)?/)?[a-z0-9][a-z0-9._/-]*)"
    r"(?::(?P<tag>\w[\w.-]{0,127}))?(?:@sha256:(?P<digest>[0-9a-f]{64}))?",
    re.ASCII,
)
"""[docker://][HOST[:PORT]/]NAME[:TAG][@sha256:DIGEST]"""
_REFUSED: Final = re.compile(
    r"unauthorized|authentication required|invalid username|(?<!permission )\bdenied(:|$)"
    r"|\b40[13] \(?[A-Z]|StatusCode: 40[13]"
)
"""How skopeo reports a refusal.  The words depend on its version, and on the registry."""
_NOT_FOUND: Final = re.compile(r"(manifest|name) unknown|not known to registry|unknown: .*not found|StatusCode: 404")
_URL_SECRETS: Final = re.compile(r"(?<=://)[^/\s@]+@|\?[^\s\"\\]+")
"""The login and the query of a URL.  A registry may redirect to a URL whose query is a token."""


@dataclass(frozen=True, slots=True)
class ImageReference:
    """Names an image in a registry."""

    repository: str
    tag: str = ""
    digest: str = ""
    """The digest without `sha256:`.  If it is set, the tag is ignored."""

    def __str__(self) -> str:
        if self.digest:
            return f"{self.repository}@sha256:{self.digest}"
        return f"{self.repository}:{self.tag or 'latest'}"

    @property
    def registry(self) -> str:
        """The registry's host, or an empty string for the default registry."""
        first, slash, _ = self.repository.partition("/")
        return first if slash and re.search("[.:]|^localhost$", first) else ""


def parse_reference(text: str) -> ImageReference:
    """Parse the value of --image.  Raises RequestWrong, which omits the value, because it may hold a password."""
    parts = _REFERENCE.fullmatch(text)
    if parts is None:
        raise RequestWrong(
            "--image must name an image in a registry, like registry.example.org/shop:v2 or NAME@sha256:DIGEST.\n"
            "For a private registry, log in first with `skopeo login`.",
            hint="flightmode deploy --help",
        )
    return ImageReference(parts["repository"], parts["tag"] or "", parts["digest"] or "")


def fetch_image(reference: ImageReference, platform: str, cache: LayerCache) -> tuple[ImageRelease, str]:
    """Return the image, and the digest that the reference stands for.  Raises ImageUnavailable, ProjectUnfit.

    Only the first request names the tag, so a push during the download does not affect the result.
    """
    if ":" in str(cache.directory):
        # skopeo would take the rest of the path as the image's name, and write to another directory.
        raise ImageUnavailable(
            f"skopeo can't write to {cache.directory}, because that path has a colon. "
            "Set XDG_CACHE_HOME to another directory."
        )
    document = _fetch_document(reference)
    resolved = ImageReference(reference.repository, digest=hashlib.sha256(document).hexdigest())
    images = _list_images(resolved, document)
    chosen, config = _choose_image(reference, images, platform)
    # skopeo trusts the blobs in the cache.  If one is damaged, the first pass deletes it, and the second downloads it.
    for _ in range(2):
        layers = _download_layers(chosen, config, cache)
        if layers is not None:
            return config.describe_release(str(resolved), layers), resolved.digest
    raise ImageUnavailable(f"the registry lacks a layer of {reference}, or the disk of {cache.directory} damages it")


def _fetch_document(reference: ImageReference) -> bytes:
    """Return a manifest or an index.  Before version 1.19, skopeo does not check it against the digest."""
    document = _run_skopeo(reference, "inspect", "--raw", f"docker://{reference}")
    if reference.digest and hashlib.sha256(document).hexdigest() != reference.digest:
        raise ImageUnavailable(f"the registry has sent a manifest that does not match the digest of {reference}")
    return document


def _list_images(reference: ImageReference, document: bytes) -> Iterator[Descriptor]:
    """Yield the image of a manifest, or the images of an index and of the indexes in it."""
    entries = parse_document(Index, document).manifests
    if entries is None:
        # This refuses Docker's schema 1.
        parse_document(Manifest, document)
        yield Descriptor(digest=f"sha256:{reference.digest}")
        return
    for entry in entries:
        if entry.is_index:
            nested = ImageReference(reference.repository, digest=entry.digest)
            yield from _list_images(nested, _fetch_document(nested))
        elif entry.is_image:
            yield entry


def _choose_image(
    reference: ImageReference, images: Iterator[Descriptor], platform: str
) -> tuple[ImageReference, ImageConfig]:
    """Return the image for a platform, and its configuration.  Raises ProjectUnfit if there is none.

    An index need not name an image's platform, so the configuration decides.
    """
    offered = list[Platform]()
    for image in sorted(images, key=_rank_image):
        if image.platform is not None and image.platform.name != platform:
            offered.append(image.platform)
            continue
        candidate = ImageReference(reference.repository, digest=image.digest)
        document = _run_skopeo(reference, "inspect", "--config", "--raw", f"docker://{candidate}")
        config = parse_document(ImageConfig, document)
        if config.name == platform:
            return candidate, config
        offered.append(config)
    raise explain_other_platform(str(reference), offered, platform)


def _rank_image(image: Descriptor) -> tuple[int, str]:
    """Prefer an image whose platform is named, and then the lowest variant, which runs on the most processors."""
    if image.platform is None:
        return 1, ""
    return 0, image.platform.variant


def _download_layers(reference: ImageReference, config: ImageConfig, cache: LayerCache) -> list[ImageLayer] | None:
    """Download the layers that the cache lacks, and return all layers.  Return None if one is missing or damaged."""
    with cache.open_scratch() as layout:
        options = ("--retry-times=2", "--remove-signatures", "--dest-oci-accept-uncompressed-layers")
        blobs = f"--dest-shared-blob-dir={cache.shared_blobs}"
        source = f"docker://{reference}"
        _run_skopeo(reference, "copy", *options, blobs, source, f"oci:{layout}:image", shows_progress=True)
        # skopeo converts Docker's format to OCI's, so the manifest that it has written may have another digest.
        index = parse_document(Index, (layout / "index.json").read_bytes())
    (written,) = index.manifests or []
    manifest = parse_document(Manifest, (cache.shared_blobs / "sha256" / written.digest).read_bytes())
    pairs = zip(manifest.layers, config.list_diff_ids(len(manifest.layers)), strict=True)
    # Check every layer, so that one pass deletes all that are damaged.
    layers = [cache.take_blob(blob.digest, diff_id) for blob, diff_id in pairs]
    intact = [layer for layer in layers if layer is not None]
    return intact if len(intact) == len(layers) else None


def _run_skopeo(reference: ImageReference, *words: str, shows_progress: bool = False) -> bytes:
    """Run skopeo, and return its output unless that is progress.  Raises ImageUnavailable."""
    # Progress goes to standard error, because standard output is reserved for the result of the deploy.
    output = sys.__stderr__ if shows_progress else subprocess.PIPE
    try:
        done = subprocess.run(
            ["skopeo", *words], stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.PIPE, check=False
        )
    except FileNotFoundError:
        text = "skopeo is not installed on this computer. `deploy --image` fetches the image with it"
        install = "brew install skopeo" if sys.platform == "darwin" else "sudo apt-get install skopeo"
        raise ImageUnavailable(text, hint=install) from None
    if done.returncode != 0:
        raise _explain_failure(reference, done.stderr.decode(errors="replace"))
    return done.stdout or b""


def _explain_failure(reference: ImageReference, output: str) -> ImageUnavailable:
    """Return the error for what skopeo has written to standard error.  Its last line has the cause."""
    last_line = output.strip().rpartition("\n")[2]
    logged = re.search(r'msg="(.*)"', last_line)
    message = logged[1] if logged else last_line
    cause = _URL_SECRETS.sub("", message).replace('\\"', '"').replace("\\n", " ").strip()
    if _REFUSED.search(cause):
        return ImageUnavailable(
            f"the registry refuses {reference}: you are not logged in, your login may not read it, or the name is "
            f"wrong.\nskopeo says: {cause}\n"
            "skopeo can't use a `docker login` that is kept in a credential store, as with Docker Desktop.",
            hint=sh(t"skopeo login {reference.registry or '--help'}"),
        )
    text = "the registry has no" if _NOT_FOUND.search(cause) else "skopeo can't fetch"
    return ImageUnavailable(
        f"{text} {reference}.\nskopeo says: {cause}", hint=sh(t"skopeo inspect docker://{str(reference)}")
    )
