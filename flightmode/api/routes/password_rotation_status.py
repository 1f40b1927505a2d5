"""GET /passwords: how far this node's passwords have changed.  It tells no password."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pydantic import Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import GET, ApiAnswer, Route
from flightmode.api.server.auth import OWNER_OR_PROXY, WITNESS
from flightmode.config.rules.database_owner_rules import OWNER_SECRET
from flightmode.pki.password_change_log import read_password_changes
from flightmode.pki.passwords import BOTH, read_old_and_new_password, read_secret

PATH: Final = "/passwords"


class PasswordsAnswer(ApiAnswer):
    """The answer of GET /passwords."""

    last_change: str = Field(description="The last line of secrets/password-changes, or nothing.")
    unfinished: dict[str, str] = Field(
        description="The roles with two valid passwords, each with the `flightmode passwords` "
        "command that comes next: change | finish"
    )


_GET_ROTATION: Final = GET(
    PATH,
    "passwords",
    "The last change of a password that this node has got, and the unfinished ones.",
    {200: "The changes, without any password."},
    PasswordsAnswer,
    live=True,
    admits=OWNER_OR_PROXY | WITNESS,
)


@dataclass(frozen=True, slots=True)
class PasswordRoutes:
    """Answers from the node's secrets directory."""

    directory: Path | None

    def list_routes(self) -> list[Route]:
        return [(_GET_ROTATION, self.get_rotation)]

    async def get_rotation(self, _: Request) -> Response:
        return JSONResponse((await asyncio.to_thread(self._read_rotation_state)).model_dump(mode="json"))

    def _read_rotation_state(self) -> PasswordsAnswer:
        if self.directory is None:
            return PasswordsAnswer(last_change="", unfinished={})
        unfinished = {}
        for path in sorted(self.directory.glob(f"*{BOTH}")):
            if both := read_old_and_new_password(self.directory, path.stem):
                has_new = read_secret(self.directory, path.stem) == both[1]
                unfinished[path.stem.removeprefix(OWNER_SECRET)] = "finish" if has_new else "change"
        last = "".join(read_password_changes(self.directory)[-1:])
        return PasswordsAnswer(last_change=last, unfinished=unfinished)
