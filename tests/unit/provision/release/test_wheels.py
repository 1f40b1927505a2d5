"""What this Flightmode was installed from, and the wheels of sources that were before."""

import base64
import hashlib
import json
import os
import subprocess
import sys
import time
import zipfile
from pathlib import Path
from typing import Any

import pytest

from flightmode.errors import StepFailed
from flightmode.provision.release.wheels import KEEP_S, _forget_old, _source_in

NAME = "flightmade-1"


def told(path: Path, **more: object) -> dict[str, Any]:
    return {"url": path.as_uri(), **more}


def is_refused(origin: dict[str, Any], record: str = "") -> bool:
    """Never an index in its place: whoever put something there would be root on each host."""
    with pytest.raises(StepFailed, match="hosts get the Flightmode that runs here"):
        _source_in(origin, record)
    return True


def packed(path: Path, program: str) -> Path:
    """A wheel of one program, as far as pip looks at it."""
    files = {
        "flightmade.py": program,
        f"{NAME}.dist-info/METADATA": "Metadata-Version: 2.1\nName: flightmade\nVersion: 1\n",
        f"{NAME}.dist-info/WHEEL": "Wheel-Version: 1.0\nTag: py3-none-any\n",
    }
    record = "".join(f"{name},{digest(text)},{len(text)}\n" for name, text in files.items())
    with zipfile.ZipFile(path, "w") as wheel:
        for name, text in {**files, f"{NAME}.dist-info/RECORD": record}.items():
            wheel.writestr(name, text)
    return path


def digest(text: str) -> str:
    sha256 = hashlib.sha256(text.encode()).digest()
    return f"sha256={base64.urlsafe_b64encode(sha256).decode().rstrip('=')}"


def installed(wheel: Path, where: Path) -> tuple[dict[str, Any], str]:
    """What pip itself records of it."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--target", str(where)]
    subprocess.run([*pip, str(wheel)], check=True)
    about = where / f"{NAME}.dist-info"
    return json.loads((about / "direct_url.json").read_text()), (about / "RECORD").read_text()


def test_a_checkout_is_a_directory_that_is_still_there(tmp_path: Path) -> None:
    here = tmp_path / "two words"
    here.mkdir()
    assert _source_in(told(here, dir_info={"editable": True}), "") == here
    assert _source_in(told(here, dir_info={}), "") == here
    assert is_refused(told(tmp_path / "gone", dir_info={}))
    assert is_refused({"url": "https://example.org/flightmode", "vcs_info": {}})


@pytest.mark.skipif(sys.platform != "linux", reason="a host could not use it")
def test_a_wheel_is_brought_to_hosts_while_it_is_what_was_installed(tmp_path: Path) -> None:
    wheel = packed(tmp_path / f"{NAME}-py3-none-any.whl", "print('up')")
    origin, record = installed(wheel, tmp_path / "there")
    assert _source_in(origin, record) == wheel
    # Debian 12's pip does not record its digest.
    assert _source_in({**origin, "archive_info": {}}, record) == wheel
    packed(wheel, "print('another')")
    assert is_refused(origin, record)
    wheel.unlink()
    assert is_refused(origin, record)
    sdist = tmp_path / "flightmade-1.tar.gz"
    sdist.touch()
    assert is_refused(told(sdist, archive_info={}), record)


def test_a_wheel_that_another_run_may_still_read_stays(tmp_path: Path) -> None:
    for name, age_s in (("old", KEEP_S + 60), ("young", KEEP_S - 60)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a.whl").touch()
        at_s = time.time() - age_s
        os.utime(tmp_path / name, (at_s, at_s))
    _forget_old(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["young"]
