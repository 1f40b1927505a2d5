"""What an application's machine may add to the static files of a database node."""

import io
import tarfile

import pytest

from flightmode.errors import DeployUnfinished
from flightmode.parts.app.operations import untrusted_static_limits
from flightmode.parts.app.operations.static_catalog import CollectedFolders, StaticInventory, StaticRelease
from flightmode.parts.app.operations.untrusted_static_limits import check_archive, restrict_inventory

NODE = StaticInventory((StaticRelease("old", "", 1, {"/static/app.js": "ours"}),))


def test_it_adds_only_new_plain_names_under_the_prefixes(monkeypatch: pytest.MonkeyPatch) -> None:
    wanted = {"/static/js/ü 1.js": "theirs"}
    others = ("/static/app.js", "/login", "/static/../x", "/static/\0", "/static" + "/a" * 999)
    files = wanted | dict.fromkeys(others, "theirs")
    claim = StaticInventory((StaticRelease("x", "", 9, files),), {"old": CollectedFolders(files)})
    kept = restrict_inventory("web", claim, [NODE], ["/static/"])
    assert kept.catalog[0].files == kept.found["old"].files == wanted
    monkeypatch.setattr(untrusted_static_limits, "MOST_NAMES", 2)
    with pytest.raises(DeployUnfinished, match="more than 2 names"):
        restrict_inventory("web", claim, [NODE], ["/static/"])


def pack(*names: str, size: int = 1, kind: bytes = tarfile.REGTYPE) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name in names:
            member = tarfile.TarInfo(name)
            member.size, member.type = size, kind
            archive.addfile(member, io.BytesIO(bytes(size)))
    return packed.getvalue()


def test_its_archive_is_small_and_as_ordered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(untrusted_static_limits, "MOST_MB", 1)
    check_archive("web", pack("a", "b"), {"a", "b"})
    for packed, why in (
        (pack("a", size=2**21), "more than 1 MB"),
        (pack("a", "a"), "not asked for"),
        (pack("c"), "not asked for"),
        (pack("a", size=0, kind=tarfile.LNKTYPE), "not asked for"),
        (b"text", "damaged"),
    ):
        with pytest.raises(DeployUnfinished, match=why):
            check_archive("web", packed, {"a", "b"})
