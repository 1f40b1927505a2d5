"""Tests which deploys a finding stops, and how the probe is started and read."""

import asyncio
import json
import subprocess
from dataclasses import replace
from pathlib import Path

import click
import pytest
from rich.text import Text
from rq.cli import main as rq_cli

from flightmode.cli.line_wrap import wrap_line
from flightmode.errors import BuildFailed, ReleaseMisconfigured
from flightmode.model.app.image_release import ImageRelease
from flightmode.parts.app.deploy import rollout
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.machines import run_image
from flightmode.parts.app.machines.sandbox import render_log_excerpt
from flightmode.parts.app.machines.state import Problem, Problems
from flightmode.parts.app.project.draft.image_commands import RUNS_ARGUMENTS
from flightmode.parts.app.project.rules.build_failures import NO_PYTHON, explain_build
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.parts.app.release.check.check_release import parse_facts, resolve_image_command
from flightmode.parts.app.release.check.probe.entrypoint import (
    READS_ARGUMENTS,
    follow_start,
    may_run_entrypoint,
    prepares_any_command,
)
from flightmode.parts.app.release.check.probe.facts import (
    MARK,
    DatabaseFact,
    KeyFact,
    QueueFact,
    ReleaseFacts,
    ReleaseProbeRequest,
)
from flightmode.parts.app.release.check.probe.server_command import replace_server
from flightmode.parts.app.release.check.rules.finding import ReleaseSetup
from flightmode.parts.app.release.check.rules.release_findings import judge_release
from flightmode.parts.app.release.source.builder import SourceBuilder
from flightmode.parts.app.workers.rules.queues import list_heard_queues
from tests.unit.parts.app.deploy.two_machines import Host, Site

SETUP = ReleaseSetup(["shop.example.test", "old.example.test"], "/home", "app.env")


async def test_a_sure_finding_stops_each_first_deploy_before_the_migration(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch)
    site.facts = {"is_debug": True, "unasked": ["uploads"]}
    for story in ("build ams, build fra", ""):
        with pytest.raises(ReleaseMisconfigured, match="DEBUG is on"):
            await site.deploy("a")
        assert (site.story, site.cautions) == (story, "warning: Could not ask about uploads.")
    await site.deploys().deploy_commit(PackedRelease("a", "a", "", b"source"), despite_findings=True)
    assert (site.releases, site.cautions.count("DEBUG is on")) == (["a", "a"], 1)


@pytest.mark.slow
async def test_a_missing_stylesheet_stops_a_first_deploy(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch)
    site.unserved = {release: ["/static/site.css answers 404"] for release in "ab"}
    for _ in range(2):
        with pytest.raises(ReleaseMisconfigured, match=r"(?s)site\.css answers 404.*app\.build.*app\.static.*image"):
            await site.deploy("a")
        assert site.releases == ["", ""]
        assert "a ams, stop ams" in site.story
    await site.deploys().deploy_commit(PackedRelease("a", "a", "", b"source"), despite_findings=True)
    (warning,) = (await site.deploy("b")).warnings
    assert (site.releases, site.cautions.count(warning), "site.css" in warning) == (["b", "b"], 1, True)
    await site.deploys().rollback()
    assert (site.releases, "site.css" in site.cautions) == (["a", "a"], False)


@pytest.mark.slow
async def test_only_the_first_deploy_after_a_restore_is_spared(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    site = Site(monkeypatch)
    site.facts = {"is_debug": True}
    site.cluster_dir = replace(site.cluster_dir, path=tmp_path / "flightmode.toml")
    site.cluster_dir.restore_marker.touch()
    await site.deploy("a")
    assert "DEBUG is on" in site.cautions
    site.facts_of["b"] = {"is_debug": True, "has_known_fallback": True}
    with pytest.raises(ReleaseMisconfigured, match="SECRET_KEY_FALLBACKS"):
        await site.deploy("b")


@pytest.mark.slow
async def test_a_build_that_lacks_one_variable_names_all_of_them(site: Site) -> None:
    site.facts = {"missing": ["ONE", "TWO"]}
    site.broken = {"app.build"}
    with pytest.raises(BuildFailed, match="does not load without ONE, TWO"):
        await site.deploy("b")


@pytest.mark.slow
async def test_a_known_finding_only_warns_and_a_rollback_or_a_new_machine_is_not_asked(site: Site) -> None:
    site.facts = {"is_debug": True}
    assert (await site.deploy("b")).warnings == ("DEBUG is on, so an error shows your code to visitors.",)
    assert "DEBUG is on" in site.cautions
    await site.deploys().rollback()
    site.hosts["fra"] = Host("fra", site)
    await catch_up_machines(site.cluster_dir, report=site.news.append, connect=site.connect)
    assert (site.releases, "DEBUG" in site.cautions) == (["a", "a"], False)


@pytest.mark.parametrize("text", ["", "{", "[]", '{"keys": [1]}', "[" * 5000], ids=range(5))
def test_an_answer_that_is_unreadable_is_no_success(text: str) -> None:
    (finding,) = judge_release([parse_facts("ams", MARK + text)], SETUP)
    assert (finding.text, finding.is_sure) == ("Could not ask about anything on ams: the check gave no answer.", False)


def test_an_answer_cannot_control_the_terminal() -> None:
    assert parse_facts("ams", MARK + json.dumps({"load_error": "a\x1b[2J\nb"})).load_error == "a[2Jb"


@pytest.mark.parametrize(
    ("facts", "sure"),
    [
        (ReleaseFacts(databases=[DatabaseFact("a", "sqlite", "other", True)]), [True]),
        (ReleaseFacts(databases=[DatabaseFact("a", "", "fails", True), DatabaseFact("b", "", "ours", True)]), [False]),
        (ReleaseFacts(databases=[DatabaseFact("a", "", "fails", True), DatabaseFact("b", "", "ours", False)]), [True]),
        (ReleaseFacts(keys=[KeyFact("KEY", ["1"], "committed", True)]), [True]),
        (ReleaseFacts(keys=[KeyFact("KEY", ["1"], "short", True)]), [False]),
        (ReleaseFacts(refused_domains=["shop.example.test"]), [True]),
        (ReleaseFacts(refused_domains=["old.example.test"]), [False]),
        (ReleaseFacts(websocket_lack="library"), [True]),
        (ReleaseFacts(load_error="no such table"), [False]),
        (ReleaseFacts(is_debug=True, is_exact=False), [False, False]),
    ],
)
def test_only_what_is_surely_broken_or_unsafe_is_sure(facts: ReleaseFacts, sure: list[bool]) -> None:
    assert [finding.is_sure for finding in judge_release([facts, facts], SETUP)] == sure


@pytest.mark.parametrize(
    ("entrypoint", "cmd", "wanted"),
    [
        (("",), ("serve",), ([], "serve")),
        (("/usr/bin/tini", "-g", "--"), ("/bin/sh", "-c", "a && b"), ([], "a && b")),
        (("dumb-init", "/start.sh"), (), (["/start.sh"], "")),
        ((), ("tini", "--", "gunicorn", "-c", "conf.py"), ([], "gunicorn -c conf.py")),
    ],
)
def test_an_init_is_no_part_of_an_images_start(
    entrypoint: tuple[str, ...], cmd: tuple[str, ...], wanted: tuple[list[str], str]
) -> None:
    image = ImageRelease("shop", "amd64", (), entrypoint=entrypoint, cmd=cmd)
    setup = resolve_image_command(replace(SETUP, command="{cmd}"), image)
    assert (setup.entrypoint, setup.command) == wanted


@pytest.mark.parametrize(
    ("script", "is_run"),
    [
        ('export A="x?b=1&c=2"\npython << END\nif x:\n  pass\nEND\n>&2 echo up && true\nexec "$@"', True),
        ('await() {\n  nc -z $1\n}\nif true; then migrate; fi\nexec /usr/sbin/gosu app "$@"', True),
        ("exec poetry run $@", True),
        ("migrate\nexec gunicorn shop.wsgi", False),
        ('exec gunicorn shop.wsgi "$@"', False),
        ('case $1 in web) exec gunicorn shop.wsgi ;; esac\nexec "$@"', False),
        ('if [ -n "$BY_HAND" ]; then\n  exec "$@"\nfi\nexec gunicorn shop.wsgi', False),
        ('celery worker &\nexec "$@"', False),
        ('(celery worker &)\nexec "$@"', False),
        ('celery -A shop worker -D\nexec "$@"', False),
        ('# exec "$@"\nserve', False),
    ],
)
def test_only_an_entrypoint_that_surely_starts_the_check_is_run(tmp_path: Path, script: str, is_run: bool) -> None:
    (tmp_path / "start").write_text(f"#!/bin/bash\n{script}\n")
    request = ReleaseProbeRequest("serve", [], "", "", False, 1, [f"{tmp_path}/start"], is_image_command=True)
    assert prepares_any_command(request) == is_run
    assert not prepares_any_command(replace(request, entrypoint=["gunicorn", "shop.wsgi"]))


@pytest.mark.parametrize("migration", ["alembic upgrade head", "uv run flask db upgrade", "sh {folder}/prestart.sh"])
def test_an_entrypoint_that_runs_alembic_is_followed_and_migrates_nothing(tmp_path: Path, migration: str) -> None:
    (tmp_path / "prestart.sh").write_text("python -m alembic upgrade head")
    setup = f'set -e\ncd "$(dirname "$0")"\nexport MODE=live\n{migration.format(folder=tmp_path)}'
    (tmp_path / "start").write_text(f'#!/bin/sh\n{setup}\necho "starting $@"\nexec "$@"\n')
    request = ReleaseProbeRequest("python app/main.py", [], "", "", False, 1, [f"{tmp_path}/start"])
    script = follow_start(request, "echo $PWD $MODE")
    assert script is not None
    assert (may_run_entrypoint(request), script.is_exact) == (False, True)
    assert subprocess.check_output(["sh", "-c", script.text], text=True) == f"{tmp_path} live python app/main.py\n"
    (tmp_path / "start").write_text('#!/bin/sh\npython manage.py migrate\nexec "$@"\n')
    assert may_run_entrypoint(request)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        *((line, True) for line in ('"$@"', "exec ${@} 2>&1", 'exec uv run "$@"', 'exec /sbin/gosu app "$@"')),
        *((line, False) for line in ('exec gunicorn a "$@"', 'echo "$@"', "exec gunicorn a")),
    ],
)
def test_init_and_the_probe_agree_whether_a_script_runs_its_arguments(line: str, expected: bool) -> None:
    request = ReleaseProbeRequest("serve", [], "", "", False, 1, ["sh", "-c", f"prepare\n{line}"])
    assert (bool(RUNS_ARGUMENTS.search(request.entrypoint[2])), prepares_any_command(request)) == (expected, expected)


def test_the_probe_and_the_runtime_skip_the_same_entrypoints() -> None:
    assert READS_ARGUMENTS == run_image.READS_ARGUMENTS


def test_machines_must_have_the_same_key() -> None:
    first, other = (ReleaseFacts(keys=[KeyFact("KEY", [digest], "", True, "KEY")]) for digest in "12")
    assert judge_release([first, first], SETUP) == []
    assert [finding.is_sure for finding in judge_release([first, other], SETUP)] == [True]


@pytest.mark.parametrize(
    ("workers", "sure"),
    [([], [True]), (["celery beat"], [True]), (["./work"], [False]), (["celery -A shop worker"], []), (None, [])],
)
def test_a_queue_needs_its_worker(workers: list[str] | None, sure: list[bool]) -> None:
    facts = ReleaseFacts(queues=[QueueFact("celery", "celery worker", True)])
    assert [finding.is_sure for finding in judge_release([facts], replace(SETUP, workers=workers))] == sure


@pytest.mark.parametrize(
    ("command", "started", "is_exact"),
    [
        ("echo migrated; flask db upgrade; gunicorn 'a:b()' 2>&1 | tee log", "  gunicorn a:b()", True),
        ("python manage.py migrate && cd src && A='x; y' exec uvicorn a:b", "/src x; y uvicorn a:b", True),
        ("export A=$(echo 1 | cat); newrelic-admin run-program gunicorn -w ${N:-2} a", " 1 gunicorn -w 2 a", True),
        ("env A=1 python -m gunicorn a & python manage.py rqworker", " 1 python -m gunicorn a", True),
        ("sh -c 'cd src; daphne a:b'", "/src  daphne a:b", True),
        ("A=1 bash src/start.sh a", "/src 1 gunicorn a", True),
        ("if true; then A=1; fi; gunicorn a", "  gunicorn a", False),
        ("with-secrets gunicorn a", "  gunicorn a", False),
    ],
)
def test_only_the_servers_surroundings_run(tmp_path: Path, command: str, started: str, is_exact: bool) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/start.sh").write_text('# It\'s gunicorn\ncd "$(dirname "$0")"\necho no\nexec gunicorn \\\n "$@"')
    script = replace_server(command, """sh -c 'echo "$PWD $A $*"' -""", tmp_path)
    assert script is not None
    output = subprocess.check_output(["bash", "-c", script.text], cwd=tmp_path, text=True)
    assert (output, script.is_exact) == (f"{tmp_path}{started}\n", is_exact)


@pytest.mark.parametrize("command", ["serve", "python migrate.py && serve"])
def test_nothing_runs_for_an_unknown_server(tmp_path: Path, command: str) -> None:
    assert replace_server(command, "probe", tmp_path) is None


@pytest.mark.parametrize(
    ("workers", "expected"),
    [
        (["rq worker"], "stop: No worker listens on the rq queue mail or pdf,"),
        (["rq worker --name mail --url $QUEUE_URL other 2>&1"], "stop"),
        (["rq worker --with-scheduler mail"], "warn: No worker listens on the rq queue pdf,"),
        (["rq worker", "./work"], "warn"),
        (["rq worker -c settings"], "warn: Could not ask"),
        (["./rqworker.sh"], "warn: Could not ask"),
        (["python manage.py rqworkers"], "warn: Could not ask"),
        (["RQ_CONFIG=settings rq worker"], "warn: Could not ask"),
        (["./celery-worker.sh"], "warn: Could not ask"),
        (["celery worker -Q mail,pdf -X pdf"], "warn: No worker listens on the celery queue pdf,"),
        (["rq worker mail # pdf"], "warn: No worker listens on the rq queue pdf,"),
        (["rq worker $QUEUES"], "warn: Could not ask"),
        (["cd src && python manage.py rqworker 'mail'", "rq worker-pool -n 2 --url=$QUEUE_URL pdf"], "fine"),
        (["celery -A shop worker"], "warn: No worker listens on the celery queue mail or pdf,"),
        (["celery -A shop.worker worker -c 2 -Q mail,pdf"], "fine"),
    ],
)
def test_a_worker_must_listen_on_the_applications_queues(workers: list[str], expected: str) -> None:
    queue = QueueFact("celery" if "celery" in workers[0] else "rq", "work", True, ["mail", "pdf"], ["default"])
    findings = judge_release([ReleaseFacts(queues=[queue])], replace(SETUP, workers=workers))
    assert next((f"{'stop' if finding.is_sure else 'warn'}: {finding}" for finding in findings), "fine").startswith(
        expected
    )


def test_a_line_to_paste_names_its_file_and_is_never_wrapped() -> None:
    facts = ReleaseFacts(framework="django", settings_file="shop/base.py", keys=[KeyFact("KEY", [], "empty", True)])
    facts.databases = [DatabaseFact("a", "sqlite", "other", True)]
    facts.queues = [QueueFact("rq", "rq worker", True)]
    lines = [line for finding in judge_release([facts], SETUP) for line in str(finding).splitlines()[1:]]
    assert '    in shop/base.py: import os; KEY = os.environ["KEY"]' in lines
    assert [part.plain for line in lines for part in wrap_line(Text(line), 20)] == lines


@pytest.mark.parametrize(("file", "line"), [("runtime.txt", "python-3.10"), ("web/.python-version", "3.10")])
def test_a_patch_of_python_that_is_missing_gets_the_line_to_write(file: str, line: str) -> None:
    assert explain_build(f"{NO_PYTHON} ==3.10.2 ({file})", "requirements.txt").hint == f"echo {line} > {file}"


async def test_a_long_build_says_where_its_output_is(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    async def build_slowly(*_: object) -> Problems:
        await asyncio.sleep(0.01)
        return {"ams": Problem("no such package")}

    monkeypatch.setattr(rollout, "_BUILD_NEWS_S", 0)
    monkeypatch.setattr(SourceBuilder, "build", build_slowly)
    with pytest.raises(BuildFailed):
        await site.deploy("b")
    assert str(site.news).count("To see its output: ssh ") == 1
    assert "_report_long_build" not in str(asyncio.all_tasks())


def test_a_wrapped_finding_stays_below_its_bullet() -> None:
    assert [line.plain for line in wrap_line(Text("    - DEBUG is on"), 14, 4)] == ["    - DEBUG is", "      on"]


def test_a_package_that_failed_long_before_the_end_is_named(tmp_path: Path) -> None:
    (tmp_path / "log").write_text('pip wheel --no-cache-dir --use-pep517 "hats (==5.4)"\n' + "noise\n" * 7000)
    excerpt = subprocess.check_output(["sh", "-ec", render_log_excerpt("log")], cwd=tmp_path, text=True)
    assert explain_build(excerpt, "poetry.lock").cause == "hats==5.4 could not be compiled"


@pytest.mark.parametrize("command", ["worker", "worker-pool"])
def test_each_option_is_read_as_rq_reads_it(command: str) -> None:
    for option in rq_cli.commands[command].params:
        for name in option.opts if isinstance(option, click.Option) and option.name != "config" else ():
            line = f"rq {command} {name} {'' if getattr(option, 'is_flag', False) else 'value'} mail"
            assert list_heard_queues("rq", line, ()) == ["mail"], line


def test_a_variable_may_name_the_file_with_rqs_queues() -> None:
    facts = ReleaseFacts(queues=[QueueFact("rq", "work", True, ["mail"], ["default"])], given_names=["RQ_CONFIG"])
    (finding,) = judge_release([facts], replace(SETUP, workers=["rq worker"]))
    assert (finding.text[:13], finding.is_sure) == ("Could not ask", False)
