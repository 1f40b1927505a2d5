"""The conductor's calls and the runner's replies.  Each is one line of JSON, followed by a chunk of bytes.

A step's *input* is its JSON, followed by its stdin.  Its *output* is its stdout, followed by its stderr.
"""

from typing import Final, Literal, Self

from pydantic import BaseModel, ConfigDict, Field

SILENT_S: Final = 30.0
"""The conductor gives up a step after this long without a reply.  A restart of the API takes less."""
MOST_OUTPUT_BYTES: Final = 280 * 10**6
"""The largest archive fits, in Base64 with line breaks."""


class _Message(BaseModel):
    model_config = ConfigDict(frozen=True)

    def encode(self, chunk: bytes = b"") -> bytes:
        return self.model_dump_json().encode() + b"\n" + chunk

    @classmethod
    def decode(cls, data: bytes) -> tuple[Self, bytes]:
        """Return the message and its chunk.  Raises ValueError."""
        header, _, chunk = data.partition(b"\n")
        return cls.model_validate_json(header), chunk


class Call(_Message):
    """A request to a runner.  It is safe to repeat."""

    verb: Literal["ping", "open", "advance", "forget"]
    """`open` reserves an id.  `advance` adds input, starts the step once that is complete, and asks for output."""
    conductor: str = ""
    step_bytes: int = 0
    stdin_bytes: int | None = None
    step_id: str = ""
    input_offset: int = 0
    output_offset: int = 0


class Outcome(BaseModel):
    """How a step has ended."""

    status: int
    out_bytes: int = Field(ge=0)
    err_bytes: int = Field(ge=0)


class Reply(_Message):
    """A runner's answer.  An application's machine can put anything into it."""

    step_id: str = Field(default="", pattern=r"^[0-9a-f]{0,32}$")
    """Empty if the runner does not know the step."""
    outcome: Outcome | None = None


def encode_text(text: str) -> bytes:
    """Encode a step's output, which may hold the escapes of undecodable bytes."""
    return text.encode(errors="surrogatepass")
