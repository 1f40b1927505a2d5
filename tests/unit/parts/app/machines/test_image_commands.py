"""What `run_image.py` executes for a command.  This computer's shells stand in for those of an image."""

import json
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from flightmode.parts.app.machines import health_check, run_image
from flightmode.parts.app.workers.worker_processes import find_worker_programs
from flightmode.remote.system_python import SYSTEM_PYTHON
from tests.wait import until_blocking

VARIABLES = {"PATH": "/usr/bin:/bin"}
IN_JOB = {**VARIABLES, "FLIGHTMODE_JOB": "nightly"}


def write_entrypoint(directory: Path, text: str) -> list[str]:
    script = directory / "start"
    script.write_text(f"#!/bin/sh\n{text}\n")
    script.chmod(0o755)
    return [str(script)]


_EXECUTE = """import json, pathlib, signal, sys, tempfile
sys.path.append(sys.argv[2])
import run_image
mode, asked, image, variables, run_image.ENTRYPOINT_S = json.loads(sys.argv[1])
run_image._COMPLAIN_S = min(run_image._COMPLAIN_S, run_image.ENTRYPOINT_S)
with tempfile.TemporaryDirectory() as run_image._SHARED:
    run_image._TIED = ()
    start = run_image.plan_start(mode, asked, image, variables, "/bin/bash", is_job="FLIGHTMODE_JOB" in variables)
    for name, text in start.scripts.items():
        pathlib.Path(run_image._SHARED, name).write_text(text)
    container = run_image.Container(start.words, variables, signal.SIGTERM)
    sys.exit(run_image._supervise(container, start, pathlib.Path(run_image._SHARED)))
"""


def list_arguments(
    image: dict[str, list[str]], mode: str, *asked: str, variables: dict[str, str] = VARIABLES, within_s: float = 60
) -> list[str]:
    """Return a command that does what `run-image` does, but without podman.  tests/hosts/test_images.py has that."""
    settings = json.dumps([mode, asked, image, variables, within_s])
    return [SYSTEM_PYTHON, "-BISc", _EXECUTE, settings, str(Path(run_image.__file__).parent)]


def run(
    entrypoint: list[str], mode: str, *asked: str, variables: dict[str, str] = VARIABLES, cmd: str = ""
) -> subprocess.CompletedProcess[str]:
    arguments = list_arguments({"entrypoint": entrypoint, "cmd": cmd.split()}, mode, *asked, variables=variables)
    return subprocess.run(arguments, input="", capture_output=True, text=True, timeout=30, check=False)


def test_the_applications_variables_overrule_those_of_the_image() -> None:
    image = {"env": ["SECRET_KEY=for-the-build", "MODE=live", "PATH=/venv/bin"], "workdir": "/app"}
    given = {"SECRET_KEY": "real", "PATH": "/usr/bin", "HOME": "/var/lib/shop", "USER": "shop"}
    merged = run_image.merge_environment(image, given, "shop")
    assert merged == {"SECRET_KEY": "real", "MODE": "live", "PATH": "/venv/bin"}


def test_no_secret_is_among_the_arguments(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_image, "_SCRATCH", tmp_path)
    variables = {"TOKEN": "hush", "KEY": "hush\nhush"}
    podman_variables = dict[str, str]()
    words = run_image.pass_variables(variables, variables, podman_variables)
    words += run_image.plan_start("command", ["serve --token $TOKEN"], {}, variables, "/bin/sh").words
    assert "hush" not in " ".join(words)
    assert ((tmp_path / "variables").read_text(), podman_variables) == ("TOKEN=hush\n", {"KEY": "hush\nhush"})


@pytest.mark.parametrize(
    ("name", "number"),
    [("SIGQUIT", 3), ("int", 2), ("10", 10), ("SIGRTMIN+3", signal.SIGRTMIN + 3), ("", 15), ("x", 15)],
)
def test_a_stop_signal_is_a_name_or_a_number(name: str, number: int) -> None:
    assert run_image.parse_signal(name) == number


@pytest.mark.parametrize("value", ["two\nlines", "x" * 10_000])
def test_podman_inherits_no_variable_of_the_image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setattr(run_image, "_SCRATCH", tmp_path)
    podman_variables = {"PATH": "/bin"}
    options = run_image.pass_variables({"PATH": value, "NOTE": value}, {"PATH": "/bin"}, podman_variables)
    assert (options[1:], podman_variables) == ([f"--env=PATH={value}", f"--env=NOTE={value}"], {"PATH": "/bin"})
    with pytest.raises(SystemExit):
        run_image.pass_variables({"PATH": value}, {"PATH": value}, podman_variables)


@pytest.mark.slow
def test_a_deploy_can_give_a_migrating_entrypoint_more_time(tmp_path: Path) -> None:
    image = {"entrypoint": write_entrypoint(tmp_path, 'sleep 0.5; exec "$@"')}
    variables = {**VARIABLES, run_image.ENTRYPOINT_S_VARIABLE: "60"}
    arguments = list_arguments(image, "migrate", "echo migrating", variables=variables, within_s=0.1)
    assert subprocess.check_output(arguments, text=True, timeout=30) == "migrating\n"


def test_the_mode_python_never_runs_the_entrypoint() -> None:
    for entrypoint in (["/migrate-and-start.sh"], ["sh", "-c"], ["sh", "-c", "migrate; serve"]):
        start = run_image.plan_start("python", ["probe"], {"entrypoint": entrypoint}, VARIABLES, "/bin/sh")
        assert start == run_image.plan_start("python", ["probe"], {}, VARIABLES, "/bin/sh")


@pytest.mark.slow
@pytest.mark.parametrize("last_lines", ['"$@"; echo done', '"$@"\necho done', 'env "$@"\necho done'])
def test_a_failure_counts_if_only_the_entrypoint_finds_the_program(tmp_path: Path, last_lines: str) -> None:
    (tmp_path / "migrate-shop").symlink_to("/bin/false")
    text = f"PATH={tmp_path}:$PATH\n{last_lines}"
    for entrypoint in (write_entrypoint(tmp_path, text), ["sh", "-c", text]):
        assert run(entrypoint, "migrate", "migrate-shop").returncode == 1


@pytest.mark.slow
@pytest.mark.parametrize("text", ['exec echo shop "$@"', 'true\necho shop "$@"\n'])
def test_a_script_may_pass_a_subcommand_to_its_program(tmp_path: Path, text: str) -> None:
    result = run(write_entrypoint(tmp_path, text), "migrate", "upgrade-schema")
    assert (result.returncode, result.stdout) == (0, "shop upgrade-schema\n")


def test_a_start_deletes_only_the_layers_that_nobody_uses(tmp_path: Path) -> None:
    (tmp_path / "killed" / "files").mkdir(parents=True)
    with run_image.open_layer(tmp_path) as first, run_image.open_layer(tmp_path) as second:
        assert {*tmp_path.iterdir()} == {first, second}
    assert [*tmp_path.iterdir()] == []


@pytest.mark.slow_but_first
@pytest.mark.parametrize("text", ['case "$1" in web) exec "$@" ;; esac', 'echo "unknown: $*"'])
def test_a_command_that_the_entrypoint_swallows_fails(tmp_path: Path, text: str) -> None:
    entrypoint = write_entrypoint(tmp_path, text)
    for result in (
        run(entrypoint, "migrate", "echo migrating"),
        run(entrypoint, "words", "echo", "by hand"),
        run(entrypoint, "command", "echo job", variables=IN_JOB),
        run(["env", *entrypoint, "production"], "migrate", "echo one; echo two"),
    ):
        assert (result.returncode, "ENTRYPOINT has not started" in result.stderr) == (127, True)


@pytest.mark.slow
@pytest.mark.parametrize("last_lines", ['exec "$@"', "exec $@", 'eval "$*"', '"$@"\ntrue', '"$@" | cat'])
def test_a_command_keeps_its_words_and_status_through_an_entrypoint(tmp_path: Path, last_lines: str) -> None:
    entrypoint = write_entrypoint(tmp_path, f"export BY=start\n{last_lines}")
    for status in (0, 3):
        result = run(entrypoint, "migrate", f'echo "{{$BY}}  here"; exit {status}')
        assert (result.returncode, result.stdout) == (status, "{start}  here\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "command"),
    [
        ('case "$1" in\n  web|sync) echo "$*" ;;\nesac', "sync all"),
        ('if [ "$1" = "sync" ]; then echo "$*"; fi', "sync all"),
    ],
)
def test_an_entrypoint_gets_its_own_verbs(tmp_path: Path, text: str, command: str) -> None:
    result = run(write_entrypoint(tmp_path, text), "migrate", command)
    assert (result.returncode, result.stdout) == (0, f"{command}\n")


@pytest.mark.slow
def test_an_entrypoint_that_never_reads_its_arguments_is_skipped(tmp_path: Path) -> None:
    script = write_entrypoint(tmp_path, "echo serving")
    for entrypoint in (script, [*script, "web"], ["sh", "-c", "echo serving"], ["bash", "-ec", "echo serving"]):
        assert run(entrypoint, "command", "echo working").stdout == "working\n"
        assert "ENTRYPOINT is skipped" in run(entrypoint, "command", "true").stderr


SERVES_BY_DEFAULT = 'case $1 in bash|sh) exec "$@" ;; *) echo serving; exec sleep 60 ;; esac'


@pytest.mark.slow
def test_a_migration_that_became_the_web_server_is_ended(tmp_path: Path) -> None:
    image = {"entrypoint": write_entrypoint(tmp_path, SERVES_BY_DEFAULT), "cmd": ["web"]}
    arguments = list_arguments(image, "migrate", "echo migrating", within_s=0.2)
    result = subprocess.run(arguments, capture_output=True, text=True, timeout=30, start_new_session=True, check=False)
    assert result.returncode == 128 + signal.SIGKILL
    assert f'entrypoint = [] into [app.image], and command = "{tmp_path}/start web" into [app]' in result.stderr


def test_a_worker_that_gets_its_lease_late_has_time_for_its_entrypoint(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now_s=0.0, started_s=105.0)
    clock.monotonic = lambda: clock.now_s
    clock.sleep = lambda seconds: setattr(clock, "now_s", clock.now_s + seconds)
    running = {"ActiveState": "active", "MainPID": "7", "NRestarts": "0", "NotifyAccess": "all"}

    def read_state(_: str) -> dict[str, str]:
        return {**running, "StatusText": "lease: here" if clock.now_s >= 100 else "lease: nobody"}

    def find_unstarted(_: list[str]) -> tuple[str, str]:
        return ("not started", "beat") if 100 <= clock.now_s < clock.started_s else ("", "")

    monkeypatch.setattr(health_check, "time", clock)
    monkeypatch.setattr(health_check, "_read_unit_state", read_state)
    monkeypatch.setattr(health_check, "_find_unstarted_command", find_unstarted)
    monkeypatch.setattr(health_check, "_find_health_problem", lambda *_: ("", ""))
    check = health_check.AppHealthCheck(8000, "shop", "/", None, ["web", "beat"], within_s=60, steady_s=3)
    assert health_check.wait_until_healthy(check) == ("", "")
    clock.now_s = 0.0
    clock.started_s = 1000.0
    assert health_check.wait_until_healthy(check) == ("after 60 s, not started", "beat")


@pytest.mark.slow
def test_the_stall_guard_takes_neither_podman_nor_the_watcher_for_a_program(tmp_path: Path) -> None:
    (tmp_path / run_image.WATCHER_NAME).symlink_to(sys.executable)
    (tmp_path / "podman").symlink_to("/bin/cat")
    waiting = ["-c", "import os; print(flush=True); os.read(0, 1)", "celery", "worker"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen(["cat"], executable=tmp_path / "podman", **pipes) as podman,
        subprocess.Popen([sys.executable, *waiting], executable=tmp_path / run_image.WATCHER_NAME, **pipes) as watcher,
        subprocess.Popen([sys.executable, *waiting], **pipes) as worker,
    ):
        for process in (watcher, worker):
            process.stdout.readline()
        (program,) = find_worker_programs({"mail": [podman.pid, watcher.pid, worker.pid]})
    assert (program.pid, program.is_alone) == (worker.pid, True)


def test_a_worker_is_not_healthy_until_its_entrypoint_has_started_it(tmp_path: Path) -> None:
    image = {"entrypoint": write_entrypoint(tmp_path, 'echo preparing; read -r _; exec "$@"')}
    # Any part of this test's own cgroup stands in for the unit's name.
    units = [Path("/proc/self/cgroup").read_text().split("/")[-1]]
    arguments = list_arguments(image, "command", "cat")
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as worker:
        assert worker.stdin is not None
        assert worker.stdout is not None
        assert worker.stdout.readline() == b"preparing\n"
        until_blocking(lambda: "has not started" in health_check._find_unstarted_command(units)[0], "it is watched")
        worker.stdin.write(b"go\n")
        until_blocking(lambda: not health_check._find_unstarted_command(units)[0], "the watcher ends")
        assert worker.poll() is None


def test_a_swallowed_worker_stays_unhealthy_after_the_complaint(tmp_path: Path) -> None:
    image = {"entrypoint": write_entrypoint(tmp_path, 'case $1 in sh) exec "$@" ;; *) exec head -n 1 ;; esac')}
    arguments = list_arguments(image, "command", "true", within_s=0)
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as worker:
        assert worker.stderr is not None
        assert b"ENTRYPOINT has not started" in worker.stderr.readline()
        status = Path(f"/proc/{worker.pid}/status")
        until_blocking(lambda: "State:\tS" in status.read_text(), "it waits again")
        assert f"Name:\t{run_image.WATCHER_NAME}\n" in status.read_text()
    assert worker.returncode == 127


@pytest.mark.slow
@pytest.mark.parametrize("cmd", ["", "--workers 2", "shop.wsgi"])
def test_an_entrypoint_that_is_the_server_is_no_success(tmp_path: Path, cmd: str) -> None:
    for entrypoint in (["echo", "serving"], write_entrypoint(tmp_path, 'exec echo serving "$@"')):
        assert run(entrypoint, "migrate", "printf migrating", cmd=cmd).returncode == 127
        assert "ENTRYPOINT has not started 'printf'" in run(entrypoint, "command", "printf working", cmd=cmd).stderr


@pytest.mark.slow
def test_a_command_may_name_the_entrypoint_itself() -> None:
    assert run(["echo", "shop"], "migrate", "echo shop upgrade-schema").stdout == "shop upgrade-schema\n"


def test_without_a_shell_the_server_gets_no_command() -> None:
    image = {"entrypoint": ["echo", "serving"]}
    assert run_image.plan_start("migrate", ["sleep 1"], image, VARIABLES, "").words == ["sleep", "1"]


@pytest.mark.slow
def test_a_subcommand_replaces_that_of_the_image() -> None:
    assert run(["echo", "shop"], "migrate", "upgrade-schema", cmd="serve-http").stdout == "shop upgrade-schema\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "last_lines",
    [
        'exec "$@"',
        'exec env "$@"',
        'cmd="$@"\nexec $cmd',
        'case $1 in web) ;; *) exec "$@" ;; esac',
        'program=$1\nshift\nexec "$program" "$@"',
    ],
)
def test_a_script_that_runs_its_arguments_needs_no_cmd(tmp_path: Path, last_lines: str) -> None:
    entrypoint = write_entrypoint(tmp_path, f"export BY=start\n{last_lines}")
    assert run(entrypoint, "command", "printenv BY", cmd="").stdout == "start\n"


@pytest.mark.slow
@pytest.mark.parametrize("cmd", ["", "sleep 1", "server-of-the-environment shop.wsgi"])
def test_a_program_that_runs_its_arguments_gets_the_command(cmd: str) -> None:
    assert run(["env", "BY=runner"], "migrate", "printenv BY", cmd=cmd).stdout == "runner\n"


@pytest.mark.slow
def test_a_shell_as_the_entrypoint_gets_all_words_and_hides_no_failure() -> None:
    assert run(["sh", "-c"], "words", "echo", "a  b").stdout == "a  b\n"
    assert run(["sh", "-c"], "migrate", "false; true").returncode == 1


@pytest.mark.slow_but_first
@pytest.mark.parametrize("command", ["false; true", "false | cat"])
def test_a_failure_inside_a_migration_or_a_build_is_not_hidden(command: str) -> None:
    assert [run([], mode, command).returncode for mode in ("migrate", "build", "command")] == [1, 1, 0]


def test_a_migration_is_strict_without_bash_too() -> None:
    commands = ("false; true", "true; true")
    starts = [run_image.plan_start("migrate", [command], {}, VARIABLES, "/bin/sh") for command in commands]
    assert [subprocess.run(start.words, check=False).returncode for start in starts] == [1, 0]


@pytest.mark.slow
@pytest.mark.parametrize("init", ["tini", "dumb-init", ""])
def test_the_stall_guard_finds_the_worker_behind_an_entrypoint(tmp_path: Path, init: str) -> None:
    entrypoint = write_entrypoint(tmp_path, '"$@"\ntrue')
    if init:
        # Like an init, `timeout` stays as the parent of its command.
        (tmp_path / init).symlink_to("/usr/bin/timeout")
        entrypoint = [str(tmp_path / init), "60"]
    worker = [sys.executable, "-c", "import os; print(os.getpid(), flush=True); os.read(0, 1)", "celery", "worker"]
    with subprocess.Popen([*entrypoint, *worker], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as started:
        assert started.stdout is not None
        worker_pid = int(started.stdout.readline())
        (program,) = find_worker_programs({"mail": [started.pid, worker_pid]})
    assert (program.pid, program.busy_children) == (worker_pid, 0)


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn shop:app --bind 127.0.0.1:$PORT",
        "a  '$PORT; b' \"${PORT}x $TWO\" x$TWO'y' '' $UNSET \"$UNSET\" --name=it\"'\"s",
    ],
)
def test_a_plain_command_is_split_as_bash_does(command: str) -> None:
    variables = {"PORT": "8000", "TWO": "two words"}
    printed = subprocess.check_output(["/bin/bash", "--norc", "-c", f"printf '%s\\0' {command}"], env=variables)
    assert run_image.split_plain_command(command, variables) == printed.decode().split("\0")[:-1]


@pytest.mark.parametrize(
    "command", ["a; b", "a && b", "A=1 b", "cd x", "exec a", "a *.py", "a ${B:-c}", "a $(b)", "a > b", "a 'b", "a\\ b"]
)
def test_other_commands_need_a_shell(command: str) -> None:
    assert run_image.split_plain_command(command, {}) is None
