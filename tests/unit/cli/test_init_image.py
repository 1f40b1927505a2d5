"""`init --app` with a Dockerfile, and what a build from source says that it leaves out."""

from collections.abc import Mapping
from pathlib import Path

import pytest

from flightmode.config import Config
from flightmode.config.app import Application
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.release.source.pack import describe_left_out, pack_release
from tests.unit.commands import flightmode
from tests.unit.parts.app.project.draft.shapes import DJANGO
from tests.unit.parts.app.project.projects import commit
from tests.unit.parts.app.project.samples import make_project

Capture = pytest.CaptureFixture[str]
TOML = Path("cluster/flightmode.toml")
PYTHON = "FROM python:3.12-slim\nWORKDIR /app\nCOPY . .\nRUN pip install -r requirements.txt\n"
COLLECTS = f"{PYTHON}RUN python manage.py collectstatic --noinput\n"
SERVES = f"{COLLECTS}EXPOSE 5000\nCMD gunicorn site_.wsgi\n"
GO = 'FROM golang AS build\nCOPY . .\nFROM scratch\nCOPY --from=build /go/shop /\nEXPOSE 3000\nCMD ["/shop"]'


@pytest.fixture(autouse=True)
def work_in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FLIGHTMODE_CONFIG", raising=False)


def init(capsys: Capture, files: Mapping[str, str], *options: str) -> tuple[Config, str, str]:
    """Return the draft, its reasons and its warnings."""
    commit(Path("shop"), dict(files))
    ran = flightmode(capsys, "init", "cluster", "--app=shop", "--json", *options)
    assert ran.status == 0, ran.out + ran.err
    return load_cluster_dir(TOML).config, "\n".join(ran.json["guessed"]), "\n".join(ran.json["warnings"])


def check(capsys: Capture) -> str:
    findings = flightmode(capsys, "check", "--json").json["findings"]
    return "\n".join(finding["what"] for finding in findings if finding["level"] != "ok")


@pytest.mark.slow
def test_the_draft_has_what_holds_in_the_image(capsys: Capture) -> None:
    files = {f"backend/{path}": text for path, text in DJANGO.items()}
    files["Dockerfile"] = SERVES.replace("COPY . .", "COPY backend/ .")
    config, _, warnings = init(capsys, files)
    app = config.app
    assert (app.command, app.build, app.packages, config.entry.port) == ("{cmd}", "", (), 5000)
    assert (app.migrate, app.static) == ("", {"/static/": "collected"})
    assert app.environment["WHERE"] == "{database.host}"
    assert app.environment.keys().isdisjoint({"DJANGO_SETTINGS_MODULE", "PYTHONPATH"})
    line = 'migrate = "python manage.py migrate --noinput"'
    assert (line in warnings, line in check(capsys)) == (True, True)
    TOML.write_text(TOML.read_text().replace("[app]\n", f"[app]\n{line}\n"))
    assert check(capsys) == ""


@pytest.mark.slow
def test_a_compose_file_above_the_project_is_named_if_it_builds_nothing_there(capsys: Capture) -> None:
    commit(Path("shop"), {"a/b/Dockerfile": GO, "a/compose.yaml": "", "compose.prod.yml": "", "c/compose.yaml": ""})
    warnings = flightmode(capsys, "init", "cluster", "--app=shop/a/b", "--json").json["warnings"]
    assert sorted(warning.split()[2] for warning in warnings) == ["../../compose.prod.yml.", "../compose.yaml."]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("path", "up"), [("compose.yaml", "."), ("deploy/compose.prod.yaml", "..")])
def test_a_compose_file_above_the_project_is_carried_over(capsys: Capture, path: str, up: str) -> None:
    compose = f"""
x-app: &app {{build: {{context: {up}/backend, dockerfile: ops/live}}, env_file: {up}/live.env}}
services:
  web: {{build: {up}/frontend, environment: [THEME=dark]}}
  site: {{<<: *app, command: ./serve, volumes: ['files:/files', '{up}/site.ini:/etc/site.ini']}}
  jobs: {{<<: *app, command: ./jobs}}
  schema: {{<<: *app, command: alembic upgrade head}}
  kv: {{image: redis}}
"""
    files = {path: compose, "live.env": "BUS=redis://kv\nSIZE=3", "site.ini": "", "frontend/Dockerfile": GO}
    for_development = "services:\n  web: {build: ., volumes: ['.:/app']}"
    commit(Path("shop"), files | {"backend/ops/live": GO, "backend/compose.yaml": for_development})
    said = "\n".join(flightmode(capsys, "init", "cluster", "--app=shop/backend", "--json").json["warnings"])
    app = load_cluster_dir(TOML).config.app
    assert app.image
    assert (app.image.dockerfile, app.command, app.migrate) == ("ops/live", "./serve", "alembic upgrade head")
    assert (app.workers, app.environment) == ({"jobs": "./jobs"}, {"BUS": "{queue.url}", "SIZE": "3"})
    assert all(named in said for named in (f"service web of ../{path}", "volume /files", "mount of ../site.ini"))
    assert check(capsys) == ""


def test_an_unreadable_compose_file_above_the_project_stops_init(capsys: Capture) -> None:
    commit(Path("shop"), {"backend/Dockerfile": GO, "compose.yaml": "services: ["})
    ran = flightmode(capsys, "init", "cluster", "--app=shop/backend")
    assert (ran.status != 0, "compose.yaml can't be read" in ran.err) == (True, True)


def test_a_refusal_hints_at_the_help_of_init(capsys: Capture) -> None:
    commit(Path("shop"), {"README": ""})
    ran = flightmode(capsys, "init", "cluster", "--app=shop")
    assert (ran.status, "hint: flightmode init --help" in ran.err) == (65, True)


@pytest.mark.slow
def test_a_link_to_the_projects_pyproject_is_no_workspace(capsys: Capture) -> None:
    Path("shop").mkdir()
    Path("shop/pyproject.toml").symlink_to("backend/pyproject.toml")
    commit(Path("shop"), {"backend/Dockerfile": GO, "backend/pyproject.toml": "[project]"})
    assert flightmode(capsys, "init", "cluster", "--app=shop/backend").status == 0


@pytest.mark.slow
def test_another_language_needs_only_a_committed_dockerfile(capsys: Capture) -> None:
    config, reasons, _ = init(capsys, {"Containerfile": GO, "main.go": ""})
    assert (config.entry.port, check(capsys)) == (3000, "")
    assert "Left to you" in reasons
    TOML.write_text(TOML.read_text().replace('"Containerfile"', '"Otherfile"'))
    assert "has no Otherfile" in check(capsys)


@pytest.mark.slow
def test_a_compose_file_for_production_gives_the_image_and_its_commands(capsys: Capture) -> None:
    compose = """
services:
  proxy: {build: {context: ., dockerfile: ops/proxy}}
  django: &django
    build: {context: ., dockerfile: ops/app, target: run, args: {KIND: live, TOKEN: $TOKEN}}
    command: /start
  celerybeat: {<<: *django, command: /start-beat}
  flower: {<<: *django, command: /start-flower}
"""
    files = {
        "docker-compose.production.yml": compose,
        "Dockerfile": SERVES,
        "ops/proxy": "FROM nginx\nCOPY ops /etc",
        "ops/app": "FROM python AS run\nARG HOME=/app\nWORKDIR $HOME\nCOPY . $HOME\nCOPY ops/start ops/entry /\n"
        'ENTRYPOINT ["/entry"]\nFROM run AS docs',
        "ops/entry": '#!/bin/bash\nwait-for-it "${POSTGRES_HOST}:${POSTGRES_PORT}"\nexec "$@"',
        "ops/start": "#!/bin/bash\npython manage.py collectstatic\nexec gunicorn site_.wsgi --bind 0.0.0.0:5000",
    }
    config, reasons, warnings = init(capsys, DJANGO | files)
    app = config.app
    assert app.image
    assert app.image.options == ("--target", "run", "--build-arg", "KIND=live")
    assert "docker-compose.production.yml uses it" in reasons
    assert (app.command, app.workers, app.run_once) == ("/start", {"celerybeat": "/start-beat"}, ("celerybeat",))
    assert (config.entry.port, app.environment["POSTGRES_PORT"]) == (5000, "{database.port}")
    assert (app.build, app.static) == ("python manage.py collectstatic --noinput", {"/static/": "collected"})
    assert "Left out: the service flower" in warnings
    assert "Left out: the build argument TOKEN" in warnings


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("files", "options", "chosen"),
    [
        ({"Dockerfile": SERVES, "Dockerfile.prod": SERVES}, (), "Dockerfile.prod"),
        ({"Dockerfile": SERVES, "a/b": SERVES, "fly.toml": '[build]\ndockerfile = "a/b"'}, (), "a/b"),
        ({"a/b": SERVES, "render.yaml": "services: [{type: web, runtime: docker, dockerfilePath: ./a/b}]"}, (), "a/b"),
        ({"Dockerfile.web": SERVES, "heroku.yml": "build: {docker: {web: Dockerfile.web}}"}, (), "Dockerfile.web"),
        ({"Dockerfile": SERVES, "a/b": SERVES}, ("--dockerfile=shop/a/b",), "a/b"),
        ({"Dockerfile": SERVES}, ("--from-source",), None),
        ({".devcontainer/Dockerfile": SERVES}, (), None),
        ({"Dockerfile": f"{PYTHON}CMD python manage.py runserver"}, (), None),
        ({"docker/Dockerfile": f"{SERVES}COPY dist/ ."}, (), None),
        ({"api/Dockerfile": f"{SERVES}COPY api/a .", "api/a": ""}, (), "api/Dockerfile"),
        ({"api/Dockerfile": f"{SERVES}COPY api .", "api/api/a": ""}, (), None),
    ],
)
def test_the_choice(capsys: Capture, files: dict[str, str], options: tuple[str, ...], chosen: str | None) -> None:
    image = init(capsys, DJANGO | files, *options)[0].app.image
    assert (image.dockerfile if image else None) == chosen


@pytest.mark.slow
@pytest.mark.parametrize("path", ["src/Dockerfile", "dockerfiles/web/Dockerfile-prod", "ops/site.Dockerfile"])
def test_a_dockerfile_in_an_unusual_place_is_named(capsys: Capture, path: str) -> None:
    unwanted = {".devcontainer/Dockerfile": SERVES, "ops/Dockerfile-test": SERVES, "docs/dockerfiles.md": ""}
    config, reasons, _ = init(capsys, DJANGO | unwanted | {path: SERVES})
    assert config.app.image is None
    assert f"its path is unusual: {path}. " in reasons
    assert "--dockerfile PATH" in reasons


@pytest.mark.slow
@pytest.mark.parametrize(("exposed", "port"), [("443 80", 80), ("2379", 2379)])
def test_a_port_that_the_machine_can_not_give_is_forwarded(capsys: Capture, exposed: str, port: int) -> None:
    config, _, warnings = init(capsys, {"Dockerfile": GO.replace("3000", exposed), "main.go": ""})
    assert config.app.image is not None
    assert (config.entry.port, config.app.image.port, warnings, check(capsys)) == (8000, port, "", "")
    TOML.write_text(TOML.read_text().replace(f"\nport = {port}\n", "\n"))
    assert f"Set `port = {port}` in [app.image]" in check(capsys)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "\ufeff" + SERVES.replace("\n", "\r\n"),
        SERVES.lower(),
        SERVES.replace(" ", "\xa0"),
        "# syntax=docker/dockerfile:1\n# escape=`\n" + SERVES.replace("EXPOSE ", "EXPOSE `\n  # why\n\n  "),
        "ARG P=5000\nARG BASE=python\nFROM ${BASE} AS a\nARG P\nEXPOSE $P/tcp 53/udp\n"
        + COLLECTS.replace("python:3.12-slim", "a")
        + "CMD x",
        f"{SERVES}COPY <<EOF /notes\nFROM other\nEXPOSE 1\nEOF\n",
        SERVES.replace("RUN python manage.py collectstatic --noinput", "RUN <<-'E'\n\t./manage.py collectstatic\n\tE"),
    ],
)
def test_a_dockerfile_is_read_as_people_save_it(capsys: Capture, text: str) -> None:
    config, _, warnings = init(capsys, {**DJANGO, "Dockerfile": text, "Procfile": "release: ./manage.py migrate"})
    assert (config.entry.port, config.app.static, warnings) == (5000, {"/static/": "collected"}, "")


@pytest.mark.slow
def test_init_check_and_deploy_name_what_a_source_build_leaves_out(capsys: Capture) -> None:
    text = f"{SERVES}RUN apt-get update && apt-get install -y qpdf gcc\nRUN python make_css.py"
    config, _, warnings = init(capsys, {**DJANGO, "Dockerfile": text}, "--from-source")
    for said in (warnings, check(capsys), pack_release(Path("shop"), "HEAD", config.app).caution):
        assert "Dockerfile: the package qpdf, `python make_css.py`\n" in said
        assert "[app.image]" in said


@pytest.mark.parametrize(
    ("path", "text", "named", "covering"),
    [
        ("Dockerfile", f"{PYTHON}RUN python make_css.py", "make_css", {"build": "python make_css.py"}),
        ("Dockerfile", "FROM node AS a\nFROM python\nCOPY --from=a /x /", "image node", {"build": "npm run build"}),
        ("Dockerfile", "FROM osgeo/gdal", "osgeo/gdal", {"build": "true # Dockerfile"}),
        ("Aptfile", "qpdf\r\n", "qpdf", {"packages": ("qpdf",)}),
        ("nixpacks.toml", '[phases.setup]\naptPkgs = ["...", "ffmpeg"]', "ffmpeg", {"packages": ("ffmpeg",)}),
        ("app.json", '{"buildpacks": [{"url": "heroku/nodejs"}]}', "heroku/nodejs", {"build": "npm ci"}),
        ("render.yaml", "services: [{buildCommand: pip install . && make css}]", "make css", {"build": "make css"}),
        ("theme/package.json", '{"scripts": {"build": "tailwindcss"}}', "`build`", {"build": "npm run build"}),
    ],
)
def test_a_step_is_named_until_the_toml_covers_it(
    path: str, text: str, named: str, covering: dict[str, object]
) -> None:
    project = make_project({path: text})
    assert named in describe_left_out(project, Application())[0]
    assert not describe_left_out(project, Application.model_validate(covering))
