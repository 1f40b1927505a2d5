"""Checks that the tests on hosts run in their tiers, and are never skipped silently."""

import os
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from hosts.commands import HostsFailed
from hosts.image import MARK, made_once
from tests.hosts.machines import missing
from tests.wait import WAIT_S

ROOT = Path(__file__).resolve().parents[2]


def test_a_tool_that_hosts_need_is_a_failure_in_ci_and_elsewhere_a_reason(tmp_path: Path) -> None:
    with pytest.raises(HostsFailed, match="debootstrap, systemd-nspawn"):
        missing(root=True, ci=True, path=str(tmp_path))
    assert "systemd-nspawn" in str(missing(root=True, ci=False, path=str(tmp_path)))
    assert missing(root=False, ci=True) == "hosts need root"
    for tool in ("debootstrap", "systemd-nspawn", "nft", "ssh", "ssh-keygen"):
        (tmp_path / tool).touch(mode=0o755)
    assert missing(root=True, ci=True, path=str(tmp_path)) is None


def test_ci_says_that_it_is_ci() -> None:
    assert "export CI=true" in (ROOT / ".ci" / "run").read_text()


def run_dev_test(tmp_path: Path, words: str, euid: int, subject_file: str = "") -> list[str]:
    """Return what `./dev test` would install and run, in its order."""
    text = (ROOT / "dev").read_text().replace("$EUID", str(euid))
    names = "verb_test|tier_of|needs_tier|again_as_root"
    functions = "\n".join(re.findall(rf"^(?:{names})\(\) {{.*?^}}$", text, re.MULTILINE | re.DOTALL))
    script = f"""set -euo pipefail
ROOT={tmp_path}
need_all() {{ :; }}
need_bare_proxy() {{ :; }}
need_extended() {{ echo extended; }}
need_stories() {{ echo stories; }}
say() {{ :; }}
sudo() {{ echo "sudo $*"; }}
exec() {{ "$@"; exit; }}
as_tester() {{ if [[ $* == *--list ]]; then echo "{subject_file}"; else echo "$*"; fi; }}
{functions}
verb_test {words}
"""
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, env={"PATH": os.environ["PATH"]})
    assert done.stderr == ""
    return done.stdout.splitlines()


def test_root_gets_the_hosts_for_the_longer_tiers_only(tmp_path: Path) -> None:
    assert run_dev_test(tmp_path, "", 0) == ["python -m tests.tiers"]
    assert run_dev_test(tmp_path, "--all", 0) == [
        "extended",
        "stories",
        "python -m tests.tiers --all",
    ]


def test_another_user_becomes_root_for_the_stories_only(tmp_path: Path) -> None:
    assert run_dev_test(tmp_path, "", 1000) == ["python -m tests.tiers"]
    for tier in ("--stories", "--release", "--all"):
        assert run_dev_test(tmp_path, tier, 1000) == [f"sudo -- {tmp_path}/dev test {tier}"]


def test_a_subject_needs_root_and_hosts_only_if_it_has_stories(tmp_path: Path) -> None:
    command = "python -m tests.tiers --subject it"
    story = "tests/hosts/test_it.py"
    assert run_dev_test(tmp_path, "--subject it", 1000, "tests/unit/it/test_it.py") == ["extended", command]
    assert run_dev_test(tmp_path, "--subject it", 1000, story) == [f"sudo -- {tmp_path}/dev test --subject it"]
    assert run_dev_test(tmp_path, "--subject it", 0, story) == ["extended", "stories", command]


def test_runs_that_begin_together_make_one_image_and_a_killed_one_leaves_none(
    tmp_path: Path,
) -> None:
    (tmp_path / "it.draft").mkdir()
    (tmp_path / "it.draft" / "half").touch()
    made = list[Path]()

    def make(draft: Path) -> None:
        assert not draft.exists()
        draft.mkdir()
        made.append(draft)
        # Keep this run busy, so that the other one has to wait for the lock.
        assert at_the_door.wait(timeout=WAIT_S)

    at_the_door = threading.Event()
    with ThreadPoolExecutor(2) as runs:
        first = runs.submit(made_once, tmp_path, "it", make)
        second = runs.submit(made_once, tmp_path, "it", make)
        until_s = time.monotonic() + 10
        while not made:
            assert time.monotonic() < until_s
            time.sleep(0.01)
        at_the_door.set()
        assert {first.result(timeout=WAIT_S), second.result(timeout=WAIT_S)} == {tmp_path / "it"}
    assert len(made) == 1
    assert (tmp_path / "it" / MARK).exists()
    assert not (tmp_path / "it" / "half").exists()


def test_an_image_that_can_t_be_made_is_none(tmp_path: Path) -> None:
    def fails(draft: Path) -> None:
        draft.mkdir()
        raise HostsFailed("no network")

    with pytest.raises(HostsFailed):
        made_once(tmp_path, "it", fails)
    assert not (tmp_path / "it").exists()
    assert made_once(tmp_path, "it", Path.mkdir) == tmp_path / "it"
