"""What a project declares wins over a guess, and what nobody declares is not made up."""

import pytest

from tests.unit.parts.app.project.draft.shapes import DJANGO, FASTAPI, FLASK, describe

VARIABLE = "DJANGO_SETTINGS_MODULE"
UNNAMED = {**DJANGO, "manage.py": "import django"}
TWO_SETTINGS = {**UNNAMED, "site_/other.py": DJANGO["site_/settings.py"]}
FACTORY = {
    "requirements.txt": "flask\nalembic\ncelery\nflask-static-digest\n",
    "caps/__init__.py": "",
    "caps/web.py": 'def make():\n    return Flask(__name__, static_folder="../out")',
    "caps/config.py": 'SERVER_NAME = os.getenv("SERVER_NAME", f"localhost:{os.getenv(\'PORT\')}")',
    "schema/env.py": "from alembic import context\napp = make()  # no current_app",
    "scripts/fill.py": "app = make()",
    "styles/package.json": "{}",
    "out/.keep": "",
}


def test_a_migration_or_a_script_is_never_the_application() -> None:
    draft = describe(FACTORY)
    assert draft.command.startswith("gunicorn 'caps.web:make()' ")
    assert draft.migrate == ["python -m alembic upgrade head"]
    assert (draft.build, draft.static) == (["flask digest compile"], {"/out/": "out"})
    assert (draft.environment["SERVER_NAME"], draft.environment.get("PORT")) == ("a.test", None)


def test_a_front_end_with_an_unclear_build_is_asked_for() -> None:
    assert 'output = "out"' in describe(FACTORY).lacks_frontend
    assert not describe({**FACTORY, "out/site.css": ""}).lacks_frontend


def test_the_commands_of_containers_are_used() -> None:
    files = {
        "Dockerfile": 'FROM a\nCMD sh\nFROM b\r\nCMD ["gunicorn", \\\r\n"-b", ":80", "x:y()"]',
        "compose.yaml": "x: &x\n  command: celery -A x worker\nservices:\n  jobs:\n    <<: *x\n"
        "  tick:\n    command: [celery, beat]\n  db:\n    command: postgres\n  empty:\n",
    }
    draft = describe({**FLASK, **files})
    assert draft.command == "gunicorn 'x:y()' --bind 127.0.0.1:$PORT"
    assert (list(draft.workers), draft.run_once) == (["jobs", "tick"], ["tick"])
    assert draft.workers["jobs"] == "celery -A x worker"


@pytest.mark.parametrize("line", ["gunicorn -c /app/g.py x", "uvicorn x --reload", "gunicorn $APP"])
def test_a_command_that_needs_its_container_is_not_used(line: str) -> None:
    draft = describe({**FLASK, "Dockerfile": f"FROM a\nCMD {line}", "compose.yaml": "{"})
    assert draft.command == describe(FLASK).command


def test_a_start_script_gives_up_its_migration() -> None:
    script = "#!/bin/sh\nset -e\npython manage.py migrate\nexec gunicorn x\n"
    draft = describe({**DJANGO, "Procfile": "web: sh go.sh", "go.sh": script})
    assert draft.command == "gunicorn x --bind 127.0.0.1:$PORT"
    assert draft.migrate == ["python manage.py migrate"]
    draft = describe({**DJANGO, "Procfile": "web: ./go.sh", "go.sh": f"cd x\n{script}"})
    assert draft.command == "./go.sh"
    assert any("at each start" in guess for guess in draft.guesses)


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("Dockerfile", f'FROM a\nENV A=1 \\\n {VARIABLE}="site_.other"'),
        ("app.json", f'{{"env": {{"{VARIABLE}": {{"value": "site_.other"}}}}}}'),
        ("nixpacks.toml", f'[variables]\n{VARIABLE} = "site_.other"'),
        (".do/app.yaml", f"envs:\n- key: {VARIABLE}\n  value: site_.other"),
    ],
)
def test_declared_settings_are_used(path: str, text: str) -> None:
    assert describe({**TWO_SETTINGS, path: text}).environment[VARIABLE] == "site_.other"


def test_settings_are_guessed_only_if_one_module_fits() -> None:
    for_development = {"site_/dev.py": "", "Dockerfile": f"FROM a\nENV {VARIABLE} site_.dev"}
    assert describe({**UNNAMED, **for_development}).environment[VARIABLE] == "site_.settings"
    draft = describe(TWO_SETTINGS)
    assert VARIABLE not in draft.environment
    assert VARIABLE in draft.gaps[0]


def test_collectstatic_is_left_out_only_if_its_files_are_in_git() -> None:
    files = {**DJANGO, "app.json": '{"env": {"DISABLE_COLLECTSTATIC": "1"}}'}
    assert "collectstatic" in str(describe(files).build)
    assert "collectstatic" not in str(describe({**files, "collected/a.css": ""}).build)


@pytest.mark.parametrize(
    ("option", "prefixes"), [("", ["/assets/"]), ('base: "/ui/"', ["/ui/assets/"]), ("base: x", [])]
)
def test_the_entry_serves_the_assets_of_vite(option: str, prefixes: list[str]) -> None:
    path = "frontend/vite.config.ts"
    draft = describe({**FASTAPI, path: f"{FASTAPI[path]} {option}"}, "api")
    assert draft.static == dict.fromkeys(prefixes, "app/web/assets")


def test_code_gets_the_plain_values_that_its_image_has() -> None:
    names = ("PYTHON_VERSION", "SHOP", "PORT", "API_TOKEN", "DATA")
    view = "def show():\n" + "".join(f'    print(os.environ["{name}"])\n' for name in names)
    image = "FROM python:3.13.1-slim\nENV SHOP=hats PORT=80 API_TOKEN=x DATA=/data UNREAD=1"
    draft = describe({**FLASK, "hats/views.py": view, "Dockerfile": image})
    added = draft.environment.items() - describe(FLASK).environment.items()
    assert added == {("PYTHON_VERSION", "3.13.1"), ("SHOP", "hats")}


def test_app_json_names_the_secrets_to_make() -> None:
    text = '{"env": {"PEPPER": {"generator": "secret"}, "SECRET_KEY": {"generator": "secret"}, "A": "1"}}'
    assert describe({**FLASK, "app.json": text}).generated == ["SECRET_KEY", "PEPPER"]


@pytest.mark.parametrize(
    ("packages", "added"),
    [
        ("channels daphne", ["uvicorn", "websockets"]),
        ("channels uvicorn", ["websockets"]),
        ("daphne wsproto", ["uvicorn"]),
    ],
)
def test_channels_gets_a_server_for_websockets(packages: str, added: list[str]) -> None:
    listed = DJANGO["requirements.txt"] + packages.replace(" ", "\n")
    draft = describe({**DJANGO, "requirements.txt": listed, "site_/asgi.py": ""})
    assert (draft.command.split()[:2], draft.python_packages) == (["uvicorn", "site_.asgi:application"], added)
