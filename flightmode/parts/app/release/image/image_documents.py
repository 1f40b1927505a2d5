"""Reads the JSON documents of an image, in OCI's format or Docker's.  Pure."""

from collections.abc import Sequence
from typing import Annotated, Any, Final

from pydantic import AfterValidator, BaseModel, Field, TypeAdapter, ValidationError, model_validator

from flightmode.errors import ProjectUnfit
from flightmode.model.app.image_release import ImageLayer, ImageRelease

_Digest = Annotated[
    str, Field(pattern="^sha256:[0-9a-f]{64}$"), AfterValidator(lambda text: text.removeprefix("sha256:"))
]
"""A digest, which is stored without its `sha256:`."""
_Text = Annotated[str, Field(pattern=r"^[^\x00]*$")]
"""A string without NUL, which no argument, variable or path may contain."""
_INDEX_TYPES: Final = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
)
_MANIFEST_TYPES: Final = (
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)


class _Document(BaseModel):
    """A JSON object that is read as Docker and podman read it: keys match in any case, and null means absent."""

    @model_validator(mode="before")
    @classmethod
    def _normalize_keys(cls, content: Any) -> Any:
        if not isinstance(content, dict):
            return content
        keys = (field.alias or name for name, field in cls.model_fields.items())
        spellings = {key.lower(): key for key in keys}
        return {spellings.get(key.lower(), key): value for key, value in content.items() if value is not None}


class Platform(_Document):
    os: str = ""
    architecture: str = ""
    variant: str = ""

    @property
    def name(self) -> str:
        return f"{self.os}/{self.architecture}"


class Descriptor(_Document):
    """Points to another document, or to a layer."""

    digest: _Digest
    media_type: str = Field(default="", alias="mediaType")
    artifact_type: str = Field(default="", alias="artifactType")
    platform: Platform | None = None

    @property
    def is_index(self) -> bool:
        return self.media_type in _INDEX_TYPES

    @property
    def is_image(self) -> bool:
        """False for an artifact, such as a signature, and for a media type that is unknown here."""
        return self.media_type in _MANIFEST_TYPES and not self.artifact_type


class Index(_Document):
    """An image index.  `manifests` is None if the document is a single manifest."""

    manifests: list[Descriptor] | None = None


class Manifest(_Document):
    config: Descriptor
    layers: list[Descriptor]


class SavedImage(_Document):
    """An item of the manifest.json that `docker save` writes.  Its values are paths in the same tar."""

    config: str = Field(alias="Config")
    layers: list[str] = Field(default=[], alias="Layers")


class _Process(_Document):
    entrypoint: list[_Text] = Field(default=[], alias="Entrypoint")
    cmd: list[_Text] = Field(default=[], alias="Cmd")
    env: list[_Text] = Field(default=[], alias="Env")
    workdir: _Text = Field(default="", alias="WorkingDir")
    user: _Text = Field(default="", alias="User")
    ports: dict[str, Any] = Field(default={}, alias="ExposedPorts")
    volumes: dict[_Text, Any] = Field(default={}, alias="Volumes")
    stop_signal: _Text = Field(default="", alias="StopSignal")


class _RootFilesystem(_Document):
    diff_ids: list[_Digest] = []


class ImageConfig(Platform):
    process: _Process = Field(default_factory=_Process, alias="config")
    rootfs: _RootFilesystem

    def list_diff_ids(self, layer_count: int) -> list[str]:
        """Return the digests of the uncompressed layers.  Raises ProjectUnfit."""
        diff_ids = self.rootfs.diff_ids
        if len(diff_ids) != layer_count:
            raise ProjectUnfit(f"the image has {layer_count} layers, but its configuration lists {len(diff_ids)}")
        return diff_ids

    def describe_release(self, source: str, layers: Sequence[ImageLayer]) -> ImageRelease:
        """Return the release that has these settings and layers."""
        process = self.process
        # A port without a protocol is a TCP port.
        exposed = (port.lower().removesuffix("/tcp") for port in process.ports)
        return ImageRelease(
            source,
            self.architecture,
            tuple(layers),
            entrypoint=tuple(process.entrypoint),
            cmd=tuple(process.cmd),
            env=tuple(variable for variable in process.env if "=" in variable),
            workdir=process.workdir or "/",
            user=process.user,
            ports=tuple(sorted({int(port) for port in exposed if port.isdecimal()})),
            volumes=tuple(sorted(process.volumes)),
            stop_signal=process.stop_signal,
        )


def parse_document[Parsed](kind: type[Parsed], text: bytes) -> Parsed:
    """Parse JSON.  Raises ProjectUnfit, whose message quotes no value, because variables may be secrets."""
    try:
        return TypeAdapter(kind).validate_json(text)
    except ValidationError as failure:
        first = failure.errors(include_url=False)[0]
        place = ".".join(map(str, first["loc"])) or "its description"
        raise ProjectUnfit(
            f"this is not an image in OCI's format or Docker's schema 2: {place}: {first['msg']}"
        ) from None


def explain_other_platform(name: str, offered: Sequence[Platform], platform: str) -> ProjectUnfit:
    """Return the error for an image that does not exist for the machines' platform."""
    # An index lists attestations as unknown/unknown.
    names = sorted({offer.name for offer in offered if offer.os not in ("", "unknown")})
    return ProjectUnfit(
        f"{name} is for {', '.join(names) or 'no platform'}, but the machines need {platform}.\n"
        f"Build it with `--platform {platform}`. If the application's machines differ from the nodes, "
        "set `app.image.platform`."
    )
