"""What a project declares is carried over or named as left out, and an image gets no command that nobody declares."""

import json

import pytest

from tests.unit.parts.app.project.draft.shapes import (
    BASE,
    DJANGO,
    FLASK,
    SERVES,
    STORES,
    WEB,
    describe,
    draft_image,
    said,
)


def test_a_start_script_runs_as_written() -> None:
    script = "#!/bin/bash\n./manage.py migrate\npython alerts.py &\ngunicorn site_.wsgi &\nwait -n"
    files = {"Dockerfile": f"{BASE}CMD ./go.sh", "go.sh": script, "uwsgi.ini": "attach-daemon = ./manage.py send"}
    draft = draft_image(DJANGO | files)
    assert (draft.command, draft.entrypoint, draft.workers) == ("{cmd}", None, {})
    assert (said(draft), draft.migrate, draft.lacks_migration) == ("", ["./manage.py migrate"], "")


@pytest.mark.parametrize(
    ("start", "script", "is_copied"),
    [
        ('ENTRYPOINT ["./go.sh"]', 'set -e\nwhile ! nc -z $H 1; do sleep 1; done\n{}\nexec "$@"', True),
        ('ENTRYPOINT ["/enter"]\nCMD ["bash", "go.sh"]', "{} && serve", True),
        ("ENV PATH=/app:$PATH\nWORKDIR /app/site_\nCMD go.sh", "{}\nserve", True),
        ('CMD ["sh", "-c", "./manage.py migrate && serve"]', "", True),
        ("CMD ./go.sh", 'if [ "$UP" ]; then\n{}\nfi', False),
        ("CMD ./go.sh", '[ "$UP" ] && {}', False),
        ("CMD ./go.sh", "until {}; do sleep 1; done", False),
        ("CMD ./go.sh", ". venv/bin/activate\n{}", False),
        ("CMD ./go.sh", "./manage.py makemigrations\n{}", False),
        ('ENTRYPOINT ["./go.sh"]', '{}\nexec gunicorn a "$@"', False),
        ("CMD poetry run ./go.sh", "{}", False),
        ("CMD cd site_ && /app/go.sh", "{}", False),
    ],
)
def test_a_starts_migration_is_copied_only_if_it_works_alone(start: str, script: str, is_copied: bool) -> None:
    files = {"Dockerfile": f"{BASE}{start}", "go.sh": script.format("./manage.py migrate")}
    draft = draft_image(DJANGO | files)
    assert draft.migrate == ["./manage.py migrate"] * is_copied
    assert draft.lacks_migration == ""
    assert any("./manage.py migrate` in " in guess for guess in draft.guesses) != is_copied


def test_static_files_that_the_start_collects_are_served() -> None:
    files = {
        "Dockerfile": f"{BASE}RUN chmod +x go.sh",
        "compose.prod.yaml": f"{WEB}    command: /app/go.sh",
        "go.sh": "poetry run python manage.py collectstatic --no-input > /dev/null\nexec gunicorn -b :5000 site_.wsgi",
    }
    draft = draft_image(DJANGO | files)
    assert (draft.command, draft.port, draft.static) == ("/app/go.sh", 5000, {"/static/": "collected"})
    assert (draft.build, said(draft)) == (["poetry run python manage.py collectstatic --no-input"], "")


def test_the_image_chooses_its_own_settings() -> None:
    files = {
        "Dockerfile": f"{SERVES}COPY real.in real.py",
        "real.in": 'TOKEN = os.environ["MAP_TOKEN"]\nSTAGE = os.getenv("ENV", "dev")\nX = os.getenv("DYNO")',
        "site_/wsgi.py": 'os.environ.setdefault("DJANGO_SETTINGS_MODULE", "real")',
    }
    draft = draft_image(DJANGO | files)
    assert (draft.environment, draft.needed, draft.migrate) == ({}, ["MAP_TOKEN"], [])
    assert "--settings real" in draft.lacks_migration


def test_an_image_gets_no_guessed_server_or_worker() -> None:
    draft = draft_image(FLASK | {"Dockerfile": BASE})
    assert (draft.command, draft.workers, "FLASK_APP" in draft.environment) == ("{cmd}", {}, False)
    assert ("has no CMD" in said(draft), bool(draft.lacks_worker)) == (True, True)


def test_each_service_is_carried_over_or_named() -> None:
    compose = f"""
x-app: &app {{build: ., image: hats}}
services:
  fill: {{<<: *app, command: ./fill, depends_on: [schema]}}
  site:
    <<: *app
    ports: ["80:7000"]
    depends_on: {{fill: {{condition: service_completed_successfully}}}}
  schema: {{<<: *app, command: [alembic, upgrade, head]}}
  outbox: {{image: hats, command: ./send --every 5}}
  tick: {{<<: *app, command: celery beat -S db}}
  watch: {{<<: *app, command: celery flower}}
  report: {{<<: *app, command: ./report, profiles: [tools]}}
  first: {{<<: *app, command: ./first, restart: no}}
{STORES}"""
    draft = draft_image({"compose.yaml": compose, "Procfile": "mail: ./mail", "main.go": ""})
    assert (draft.command, draft.port, draft.migrate) == ("{cmd}", 7000, ["alembic upgrade head", "./fill"])
    assert (draft.workers, draft.run_once) == ({"outbox": "./send --every 5", "tick": "celery beat -S db"}, ["tick"])
    assert [text.split()[2] for text in draft.left_out] == ["watch", "report", "first", "find", "mail"]
    assert all(any(f"service {name} " in guess for guess in draft.guesses) for name in ("pg", "kv"))


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yaml": f"{WEB}    environment: {{SIZE: 1.10, SIGNUP: no}}"},
        {"compose.yaml": "\ufeff" + f"{WEB}    environment:\n    - SIZE=1.10\n    - SIGNUP=no\n".replace("\n", "\r\n")},
        {"compose.yaml": f"x-e: &e {{SIZE: '1.10'}}\n{WEB}    environment: {{<<: *e, SIGNUP: '${{A:-${{B-no}}}}'}}"},
        {"compose.yaml": f"{WEB}    env_file: a.env", "a.env": '\ufeffexport SIZE="1.10"\r\nSIGNUP=no # why\r\n'},
        {"compose.yaml": f"{WEB}    env_file: [{{path: a}}]\n    environment: [SIZE=1.10]", "a": "SIZE=2\nSIGNUP=no"},
        {"compose.yaml": f"{WEB}    environment: [SIZE=$S, 'SIGNUP=${{U:?}}']", ".env": "S=1.10\nU=no"},
        {
            "compose.yaml": f"{WEB}    environment: [SIZE=2, SIGNUP=no]",
            "compose.prod.yaml": "services:\n  web:\n    environment: {SIZE: 1.10}",
        },
        {
            "compose.yaml": f"{WEB}    environment: [TRACE=1]",
            "compose.override.yml": "services:\n  web:\n    environment: !override [SIZE=1.10, SIGNUP=no]",
        },
        {
            "compose.yaml": f"{WEB}    environment: [SIZE=1.10, SIGNUP=no]",
            "compose.override.yaml": "services:\n  web: {volumes: ['.:/app'], environment: [SIZE=2]}",
        },
        {
            "compose.yaml": f"{WEB}    environment: [TRACE=1]",
            "compose.prod.yaml": f"{WEB}    environment: [SIZE=1.10, SIGNUP=no]",
        },
        {
            "compose.yaml": f"{WEB}    extends: {{file: ops/b.yml, service: b}}",
            "ops/b.yml": "services:\n  b: {env_file: a}",
            "ops/a": "SIZE=1.10\nSIGNUP=no",
        },
        {"app.json": '{"env": {"SIZE": "1.10", "SIGNUP": {"value": "no"}}}'},
        {"fly.toml": '[env]\nSIZE = "1.10"\nSIGNUP = "no"'},
    ],
)
def test_variables_are_read_in_each_form(files: dict[str, str]) -> None:
    assert draft_image(files).environment == {"SIZE": "1.10", "SIGNUP": "no"}


def test_addresses_lead_to_the_cluster() -> None:
    variables = {
        "STORE": "postgresql+asyncpg://hats:${DB_PASSWORD}@pg/hats",
        "BUS": "redis://:hunter2@kv:6379/1",
        "PAGE_CACHE": "redis://kv",
        "LOCK_HOST": "kv",
        "LOCK_PORT": "6379",
        "SEARCH": "http://find:9200",
    }
    draft = draft_image({"compose.yaml": f"{WEB}    environment: {json.dumps(variables)}\n{STORES}"})
    assert draft.environment == {
        "STORE": "postgresql+asyncpg://{database.location}",
        "BUS": "{queue.url}",
        "PAGE_CACHE": "{cache.url}",
        "LOCK_HOST": "{queue.host}",
        "LOCK_PORT": "{queue.port}",
    }
    assert (draft.uses_redis, "variable SEARCH" in said(draft)) == (True, True)


@pytest.mark.parametrize(
    ("service", "named"),
    [
        ("environment: [MAIL_PASSWORD=hunter2]", "MAIL_PASSWORD"),
        ("environment: ['STRIPE_APIKEY=${K:-hunter2}']", "STRIPE_APIKEY"),
        ("environment: ['MAP=${MAP_TOKEN:-hunter2}']", "MAP"),
        ("environment: ['MAIL=smtp://jo:hunter2@mail.test']", "MAIL"),
        ("environment: ['FEED=https://feed.test/?token=hunter2']", "FEED"),
        ("environment: [STRIPE=sk_live_hunter2AbCdEfGh1234]", "STRIPE"),
        ("command: serve --password hunter2", "service web"),
        ("entrypoint: enter --password hunter2", "service web"),
        ("command: sh -c 'API_KEY=hunter2 serve'", "service web"),
        ("build: {args: [NPM_TOKEN=hunter2]}", "NPM_TOKEN"),
    ],
)
def test_a_secret_is_named_and_never_copied(service: str, named: str) -> None:
    draft = draft_image({"compose.yaml": WEB, "compose.prod.yaml": f"services:\n  web:\n    {service}"})
    assert (named in said(draft), "hunter2" in repr(draft)) == (True, False)


@pytest.mark.parametrize("command", ["gunicorn auth:app --keyfile k", "serve shop2024backends --token $TOKEN"])
def test_a_command_that_only_mentions_secrets_is_kept(command: str) -> None:
    assert draft_image({"Dockerfile": BASE, "Procfile": f"web: {command}"}).command == command


def test_a_build_from_source_copies_no_secret_of_a_command() -> None:
    draft = describe(FLASK | {"Procfile": "mail: API_KEY=hunter2 send"})
    assert ("process mail" in said(draft), "hunter2" in repr(draft)) == (True, False)


def test_a_service_with_the_published_image_is_the_application() -> None:
    compose = "services:\n  mine: {image: 'jo/hats:2', environment: [SIZE=1]}\n  tool: {image: adminer}"
    draft = draft_image(FLASK | {"docker/compose.yaml": compose})
    assert (draft.environment["SIZE"], [text.split()[2] for text in draft.left_out]) == ("1", ["tool"])


def test_variables_without_a_usable_value_are_named() -> None:
    variables = "[REGION, 'TEAM=${TEAM}', 'SHAPE={a.b}', 'API=http://localhost', PORT=80, TOKEN_DAYS=7, COST=$$5]"
    draft = draft_image({"compose.yaml": f"{WEB}    env_file: live.env\n    environment: {variables}"})
    assert (draft.environment, draft.needed) == ({"TOKEN_DAYS": "7", "COST": "$5"}, ["REGION", "TEAM"])
    assert all(name in said(draft) for name in ("REGION", "TEAM", "SHAPE", "API", "PORT", "live.env"))


def test_a_workers_own_variable_does_not_reach_the_web_server() -> None:
    files = {"compose.yaml": f"{WEB}  jobs: {{build: ., command: ./jobs, environment: [ROLE=slow jobs]}}"}
    draft = draft_image(files)
    assert (draft.environment, draft.workers) == ({}, {"jobs": "env 'ROLE=slow jobs' ./jobs"})
    draft = draft_image(files | {"Dockerfile": f'{BASE}ENTRYPOINT ["/enter"]'})
    assert (draft.workers, "ROLE" in said(draft)) == ({"jobs": "./jobs"}, True)


def test_each_process_keeps_its_entrypoint() -> None:
    compose = f"{WEB}  jobs: {{build: ., entrypoint: [], command: ./jobs}}"
    draft = draft_image({"Dockerfile": f'{SERVES}ENTRYPOINT ["/enter"]', "compose.yaml": compose})
    assert (draft.entrypoint, draft.command, draft.workers) == ([], "/enter serve", {"jobs": "./jobs"})


@pytest.mark.parametrize(
    ("declared", "command"),
    [
        (">\n      sh -c 'a &&\n        b'", "sh -c 'a && b'"),
        ("\n    - sh\n    - -c\n    - |\n      # why\n      a &\n      b $$X\n      c", "sh -c 'a & b $X; c'"),
        ("[run, '--team=${TEAM}', '${N:-2}']", 'run "--team=${TEAM}" 2'),
    ],
)
def test_a_command_becomes_one_line_with_the_same_meaning(declared: str, command: str) -> None:
    assert draft_image({"compose.yaml": f"{WEB}    command: {declared}"}).command == command


def test_a_command_that_needs_another_container_is_named() -> None:
    assert "the host pg" in said(draft_image({"compose.yaml": f"{WEB}    command: wait-for pg:5432 serve\n{STORES}"}))


def test_a_script_that_needs_another_container_is_named() -> None:
    files = {"compose.yaml": f"{WEB}    command: sh -c './go.sh; serve'\n{STORES}", "go.sh": "nc -z pg 5432"}
    assert "./go.sh uses the host pg" in said(draft_image(files))


def test_a_wait_for_another_container_does_not_block_the_images_command() -> None:
    command = "bash -c 'until </dev/tcp/pg/5432; do sleep 2; done; serve'"
    draft = draft_image({"compose.yaml": f"{WEB}    command: {command}\n    ports: [7000]\n{STORES}"})
    assert (draft.command, draft.port, draft.gaps) == ("{cmd}", 7000, [])


def test_each_volume_is_named() -> None:
    volumes = "['media:/a:rw', {type: volume, source: b, target: /b}, /c, './a.ini:/etc/a.ini:ro']"
    files = {"Dockerfile": f'{SERVES}VOLUME ["/a", "/d"]', "compose.yaml": f"{WEB}    volumes: {volumes}", "a.ini": ""}
    left_out = draft_image(files).left_out
    assert "the mount of a.ini at /etc/a.ini" in left_out[0]
    assert sorted(text.split()[2] for text in left_out[1:]) == ["/a", "/b", "/c", "/d"]
    assert all("docs/how-to/uploads.md" in text for text in left_out)


def test_a_file_for_development_gives_only_workers_and_addresses() -> None:
    web = f"{WEB}    command: ./debug\n    volumes: ['.:/app']\n    environment: [TRACE=1, 'BUS=redis://kv']\n"
    draft = draft_image({"compose.yaml": f"{web}  jobs: {{build: ., command: ./jobs}}\n{STORES}"})
    assert (draft.command, draft.workers, draft.environment) == ("{cmd}", {"jobs": "./jobs"}, {"BUS": "{queue.url}"})
    assert "variable TRACE" in said(draft)


def test_the_procfile_and_app_json_are_accounted_for() -> None:
    manifest = {
        "env": {"TEAM": {"description": "yours"}, "PEPPER": {"generator": "secret"}},
        "addons": ["heroku-postgresql:mini", {"plan": "heroku-redis"}, "sendgrid"],
        "scripts": {"postdeploy": "./seed"},
    }
    files = {"app.json": json.dumps(manifest), "Procfile": "web: gunicorn a\nrelease: uv run up\nmail: uv run mail"}
    image = draft_image(FLASK | files)
    assert (image.command, image.migrate, image.workers) == ("{cmd}", ["uv run up"], {"mail": "uv run mail"})
    assert "the process web of the Procfile" in said(image)
    for draft in (image, describe(FLASK | files)):
        assert (draft.environment["REDIS_URL"], draft.needed) == ("{queue.url}", ["TEAM"])
        assert ("sendgrid" in said(draft), "postdeploy" in said(draft), "PEPPER" in draft.generated) == (True,) * 3


def test_a_build_from_source_names_the_services_that_it_does_not_run() -> None:
    draft = describe(FLASK | {"compose.prod.yaml": f"{WEB}  sync: {{build: ., command: /app/sync}}"})
    assert "the service sync of compose.prod.yaml" in said(draft)


def test_a_line_of_an_env_file_may_use_earlier_ones() -> None:
    lines = "SIZE=${SIZE:-3}\nHALF=${SIZE}0\nWHOLE=${HALF}0\nFORM='$SIZE'\nZONE=${AREA:-none}\nOPEN=$LOST\nAJAR=$OPEN"
    compose = f"{WEB}    env_file: a\n    environment: ['MATCH=^a$', PRICE=$5, MODE=$KIND]"
    draft = draft_image({"compose.yaml": compose, "a": lines, ".env": "AREA=north\nKIND=${AREA}ern"})
    in_file = {"SIZE": "3", "HALF": "30", "WHOLE": "300", "FORM": "$SIZE", "ZONE": "north"}
    assert draft.environment == in_file | {"MATCH": "^a$", "PRICE": "$5", "MODE": "northern"}
    assert draft.needed == ["AJAR", "OPEN"]


def test_a_script_in_double_quotes_expands_its_own_variables() -> None:
    compose = f'{WEB}    command: sh -c "n=2; serve $$n"'
    assert draft_image({"compose.yaml": compose}).command == "sh -c 'n=2; serve $n'"


def test_a_second_database_does_not_become_the_first() -> None:
    variables = "['TEST_STORE=postgres://pg/trial', 'STORE=postgres://pg:5432/hats', 'JOBS=postgres://pg/hats?a=b']"
    draft = draft_image({"compose.yaml": f"{WEB}    environment: {variables}\n{STORES}"})
    assert draft.environment == {"STORE": "{database.url}", "JOBS": "{database.url}"}
    assert "variable TEST_STORE" in said(draft)


def test_a_declared_url_stays_a_url_whatever_its_name() -> None:
    compose = f"{WEB}    environment: ['DATABASE_SERVER=postgres://pg/hats']\n{STORES}"
    assert draft_image({"compose.yaml": compose}).environment["DATABASE_SERVER"] == "{database.url}"


def test_a_service_is_found_by_its_alias() -> None:
    compose = f"{WEB}    environment: ['BUS=redis://bus']\n  kv: {{image: redis, networks: {{in: {{aliases: [bus]}}}}}}"
    assert draft_image({"compose.yaml": compose}).environment == {"BUS": "{queue.url}"}


def test_a_default_outside_the_settings_that_names_a_service_leads_to_the_cluster() -> None:
    tasks = 'HOST = os.getenv("REDIS_JOBS_HOST", "redis_jobs")\nPORT = os.getenv("REDIS_JOBS_PORT", "6379")'
    files = {"compose.yaml": f"{WEB}  redis_jobs: {{image: redis}}", "jobs/conf.py": tasks}
    environment = draft_image(DJANGO | files).environment
    assert (environment["REDIS_JOBS_HOST"], environment["REDIS_JOBS_PORT"]) == ("{queue.host}", "{queue.port}")


@pytest.mark.parametrize(
    ("service", "named"),
    [
        ("pre_start: [{command: ./fill}]", "`pre_start` steps"),
        ("working_dir: /app/src", "`working_dir`"),
        ("environment: ['DATABASE_URL=mysql://sql/hats']", "variable DATABASE_URL"),
        ("environment: [MAIL_HOST=host.docker.internal]", "variable MAIL_HOST"),
        ("environment: [TRACE_DEBUG=true]", "variable TRACE_DEBUG"),
        ("environment: ['PING=https://ping.test/0a1b2c3d-0a1b-4c3d-8e4f-0a1b2c3d4e5f']", "variable PING"),
        ("volumes: ['.:/app:ro', './data/uploads:/uploads']", "volume /uploads"),
        ("restart: always\n  jobs: {build: ., command: ./jobs, scale: 0}", "service jobs"),
        ("restart: always\n  jobs: {build: ., command: ./jobs, deploy: {replicas: 0}}", "service jobs"),
        ("restart: always\n  jobs: {build: ., command: watchfiles ./jobs, profiles: [prod]}", "service jobs"),
    ],
)
def test_what_would_be_wrong_here_is_named_and_not_carried_over(service: str, named: str) -> None:
    draft = draft_image({"compose.yaml": f"{WEB}    {service}"})
    assert (named in said(draft), draft.environment, draft.workers) == (True, {}, {})


@pytest.mark.parametrize(("first", "port"), [("nginx &", 7000), ("cp nginx.conf /tmp", 7001)])
def test_a_proxy_in_the_image_is_not_bypassed(first: str, port: int) -> None:
    files = {"Dockerfile": f"{BASE}EXPOSE 7000\nCMD ./go.sh", "go.sh": f"{first}\ngunicorn -b :7001 a"}
    assert draft_image(files).port == port


def test_settings_for_production_that_nothing_chooses_are_named() -> None:
    files = DJANGO | {
        "site_/wsgi.py": 'os.environ.setdefault("DJANGO_SETTINGS_MODULE", "stages.base")',
        "stages/base.py": "SIZE = 1",
        "stages/production.py": "from .base import *",
    }
    draft = draft_image(files)
    assert ('= "stages.production"' in said(draft), draft.environment) == (True, {})
    chosen = {"Dockerfile": f"{SERVES}ENV DJANGO_SETTINGS_MODULE=stages.base"}
    assert "stages.production" not in said(draft_image(files | chosen))


def test_a_declared_scheduler_may_run_the_crontab() -> None:
    files = {"compose.yaml": f"{WEB}  cron: {{build: ., command: supercronic crontab}}", "crontab": ""}
    assert "unless the worker cron runs them" in draft_image(files).lacks_jobs


def test_a_build_from_source_copies_no_secret_of_a_dotenv() -> None:
    files = {"keys.py": 'SALT = os.environ["HASH_SALT"]', ".env": "DEBUG=True\nHASH_SALT=hunter2"}
    assert "hunter2" not in repr(describe(FLASK | files))


@pytest.mark.parametrize(("mounts", "size"), [("[]", "1"), ("['.:/app']", "2")])
def test_a_variable_of_compose_precedes_app_json_unless_it_is_for_development(mounts: str, size: str) -> None:
    compose = f"{WEB}    environment: [SIZE=1]\n    volumes: {mounts}"
    assert draft_image({"compose.yaml": compose, "app.json": '{"env": {"SIZE": "2"}}'}).environment == {"SIZE": size}


@pytest.mark.parametrize(
    "files",
    [
        {"compose.yaml": f"{WEB}    profiles: [live]\n  jobs: {{build: ., command: ./jobs, profiles: [live]}}"},
        {
            "compose.yaml": f"{WEB}  jobs: {{build: ., command: ./jobs, profiles: [slow]}}",
            ".env.example": "COMPOSE_PROFILES=mail,slow",
        },
    ],
)
def test_a_worker_of_an_active_profile_is_carried_over(files: dict[str, str]) -> None:
    assert draft_image(files).workers == {"jobs": "./jobs"}


def test_a_worker_of_another_stage_is_carried_over_and_a_second_server_is_not() -> None:
    compose = """
services:
  web: {build: {target: site}}
  worker: {build: {target: tasks}, command: ./jobs}
  chat: {build: {target: site}, command: ./chat, ports: [7001]}
"""
    dockerfile = 'FROM python AS tasks\nCOPY . .\nFROM tasks AS site\nCMD ["serve"]'
    draft = draft_image({"compose.yaml": compose, "Dockerfile": dockerfile})
    assert (draft.workers, "service chat" in said(draft)) == ({"worker": "./jobs"}, True)


def test_only_a_default_with_a_colon_replaces_an_empty_value() -> None:
    compose = f"{WEB}    environment: ['WITH=a${{EMPTY:-b}}', 'WITHOUT=a${{EMPTY-b}}']"
    assert draft_image({"compose.yaml": compose, ".env": "EMPTY="}).environment == {"WITH": "ab", "WITHOUT": "a"}


def test_a_service_that_the_file_for_production_lacks_is_named() -> None:
    draft = draft_image({"compose.yaml": f"{WEB}  jobs: {{build: ., command: ./jobs}}", "compose.prod.yaml": WEB})
    assert (draft.workers, "jobs of compose.yaml" in said(draft)) == ({}, True)


def test_a_complete_file_for_production_takes_no_build_argument_of_the_usual_one() -> None:
    usual = "services:\n  web: {build: {context: ., args: [DEV=true]}}"
    assert not draft_image({"compose.yaml": usual, "compose.prod.yaml": WEB}).image_options


@pytest.mark.parametrize(
    ("code", "service", "expected"),
    [
        ("", "", {}),
        ('B = os.getenv("CELERY_BROKER_URL", "amqp://")', f"\n{STORES}", {}),
        ('B = os.getenv("BROKER_URL")', "environment: ['BROKER_URL=sqs://']", {"BROKER_URL": "sqs://"}),
        ('B = os.environ["BROKER_URL"]', "", {"BROKER_URL": "{queue.url}"}),
        ('B = os.getenv("REDIS_URL")', f"env_file: live.env\n{STORES}", {"REDIS_URL": "{queue.url}"}),
        ('BROKER_URL = "redis://kv"', f"\n{STORES}", {"CELERY_BROKER_URL": "{queue.url}"}),
        (
            'R = os.getenv("CELERY_RESULT_BACKEND")',
            f"environment: [CELERY_RESULT_BACKEND=django-db, 'BUS=redis://kv']\n{STORES}",
            {"CELERY_RESULT_BACKEND": "django-db", "BUS": "{queue.url}"},
        ),
    ],
)
def test_an_image_gets_a_broker_only_in_place_of_its_redis(code: str, service: str, expected: dict[str, str]) -> None:
    files = {"requirements.txt": "celery\nredis", "conf.py": code, "compose.yaml": f"{WEB}    {service}"}
    draft = draft_image(files)
    assert (draft.environment, draft.uses_redis) == (expected, "{queue.url}" in expected.values())


@pytest.mark.parametrize(
    ("other", "is_named"), [("BUS=redis://kv", True), ("KV_URL=redis://kv", False), ("KV_PASSWORD=a", False)]
)
def test_a_redis_without_a_variable_for_its_password_is_named(other: str, is_named: bool) -> None:
    draft = draft_image({"compose.yaml": f"{WEB}    environment: [KV_HOST=kv, '{other}']\n{STORES}"})
    assert ("KV_HOST leads to [cache], which needs a password" in said(draft)) == is_named


@pytest.mark.parametrize(
    ("files", "is_generated"),
    [
        ({}, False),
        ({"compose.yaml": f"{WEB}    environment: ['ADMIN_PASSWORD=${{P:-}}']"}, False),
        ({"compose.yaml": f"{WEB}    environment: ['ADMIN_PASSWORD=${{P}}']"}, True),
        ({"compose.yaml": f"{WEB}    environment: [ADMIN_PASSWORD=admin]"}, True),
        ({"Dockerfile": f"{SERVES}ENV ADMIN_PASSWORD=admin"}, True),
        ({"conf.py": 'P = os.getenv("ADMIN_PASSWORD", "admin")'}, True),
        ({"conf.py": 'P = os.environ["ADMIN_PASSWORD"]'}, True),
    ],
)
def test_an_image_gets_a_password_only_if_it_has_or_needs_one(files: dict[str, str], is_generated: bool) -> None:
    draft = draft_image({"conf.py": 'P = os.getenv("ADMIN_PASSWORD")'} | files)
    assert draft.generated == ["ADMIN_PASSWORD"] * is_generated


def test_an_image_keeps_its_optional_settings() -> None:
    code = """
PREFIX = os.getenv("BASE_URL")
SITE = os.getenv("SITE_URL")
SECURE = os.getenv("SESSION_COOKIE_SECURE", "False")
DEBUG = env.bool("DEBUG", False)
"""
    compose = f"{WEB}    environment: ['SITE_URL=https://old.test', DEBUG=true]"
    draft = draft_image({"conf.py": code, "compose.yaml": compose})
    assert draft.environment == {"SITE_URL": "https://a.test", "DEBUG": "false"}


@pytest.mark.parametrize("root", ['os.getenv("ASSETS")', 'os.environ["ASSETS"]', 'os.getenv("ASSETS") or "/other"'])
@pytest.mark.parametrize("command", ["python /app/manage.py", 'su-exec "$OWNER" ./manage.py'])
def test_static_files_are_served_from_the_folder_that_the_image_sets(root: str, command: str) -> None:
    files = {
        "Dockerfile": f"{BASE}ENV ASSETS=/www OWNER=jo\nCMD ./go.sh",
        "go.sh": "./prepare.sh\nserve",
        "prepare.sh": f"{command} collectstatic --noinput",
        "site_/settings.py": f"{DJANGO['site_/settings.py']}STATIC_ROOT = {root}",
    }
    draft = draft_image(DJANGO | files)
    assert (draft.build, draft.static) == ([f"{command} collectstatic --noinput"], {"/static/": "/www"})


def test_the_programs_of_supervisord_count_as_the_start() -> None:
    programs = ('sh -c "./manage.py collectstatic && gunicorn -b :7000 a"', "celery -A a beat", "sleep infinity")
    files = {
        "Dockerfile": f"{BASE}COPY run.conf /etc/\nCMD supervisord -c /etc/run.conf",
        "run.conf": "".join(f"[program:p{number}]\ncommand={text}\n" for number, text in enumerate(programs)),
    }
    draft = draft_image(DJANGO | files)
    assert (draft.build, draft.port) == (["./manage.py collectstatic --noinput"], 7000)
    assert "each machine would send every scheduled task: `celery -A a beat` in /etc/run.conf" in said(draft)
    assert "Remove the scheduler there, and commit" in said(draft)


@pytest.mark.parametrize(
    ("command", "is_named"),
    [
        ("uwsgi --socket :9000 --module a", True),
        ("gunicorn a --bind unix:/run/a.sock", True),
        ("uwsgi --socket :9000 --http :8000", False),
        ("gunicorn a --bind unix:/run/a.sock --bind :8000", False),
        ("nginx && uwsgi --socket :9000", False),
    ],
)
def test_a_server_that_only_composes_proxy_can_reach_is_named(command: str, is_named: bool) -> None:
    assert ("serves no HTTP" in said(draft_image({"Dockerfile": f"{BASE}CMD {command}"}))) == is_named


def test_a_process_of_the_procfile_whose_file_is_elsewhere_in_the_image_is_named() -> None:
    files = {"Dockerfile": SERVES.replace("COPY . .", "COPY back ."), "back/up.py": "", "back/a": "", "a": ""}
    draft = draft_image(files | {"Procfile": "release: python back/up.py"})
    assert (draft.migrate, "has no back/up.py" in said(draft)) == ([], True)


@pytest.mark.parametrize("path", ["compose.postgres.yaml", "docker/docker-compose-psql.yml"])
def test_a_file_for_postgresql_precedes_one_without_it(path: str) -> None:
    app = "services:\n  app: {image: hats, environment: [%s], volumes: ['a:/kept']}\n"
    files = {"compose.yaml": app % "SIZE=1", path: app % "SIZE=2, 'BUS=redis://kv'" + STORES}
    draft = draft_image(files)
    assert (draft.environment, f"volume /kept of {path}" in said(draft)) == ({"SIZE": "2", "BUS": "{queue.url}"}, True)
    draft = draft_image(files | {"compose.yaml": app % "SIZE=1" + STORES})
    assert (draft.environment, f"{path}. The draft follows compose.yaml" in said(draft)) == ({"SIZE": "1"}, True)


def test_each_compose_file_that_is_not_read_is_named() -> None:
    others = {"docker/compose-full.yml": WEB, "ops/compose.yaml": WEB, "compose.pg.yaml": f"services:\n{STORES}"}
    (named,) = draft_image(others | {"compose.test.yaml": WEB, ".devcontainer/compose.yaml": WEB}).left_out
    assert named.startswith("compose.pg.yaml, docker/compose-full.yml, ops/compose.yaml. ")
    read = {"compose.yaml": f"include: [compose.a.yaml]\n{WEB}", "compose.a.yaml": WEB, "compose.override.yml": WEB}
    assert not draft_image(read).left_out


def test_a_volume_is_not_taken_for_uploads() -> None:
    (named,) = draft_image({"compose.yaml": f"{WEB}    volumes: ['css:/app/collected']"}).left_out
    assert ("Static files need no volume" in named, "If it holds uploads" in named) == (True, True)


@pytest.mark.parametrize(
    ("worker", "expected"),
    [
        ("rq worker mail", "{queue.url}"),
        ("./work.sh", "{queue.url}"),
        ("rq worker -c conf mail", None),
        ("python conf.py rqworker", None),
    ],
)
def test_rqs_own_command_gets_the_address_of_the_queue(worker: str, expected: str | None) -> None:
    files = {"requirements.txt": "rq", "conf.py": 'R = os.getenv("REDIS_URL", "redis://")', "work.sh": "exec rq worker"}
    draft = draft_image(files | {"Procfile": f"worker: {worker}"})
    assert (draft.workers, draft.environment.get("RQ_REDIS_URL")) == ({"worker": worker}, expected)


@pytest.mark.parametrize("queue", ["taskiq", "procrastinate"])
def test_a_queue_without_a_worker_is_named(queue: str) -> None:
    files = {
        "pyproject.toml": '[project]\nname = "all"\n[tool.uv.workspace]\nmembers = ["api"]',
        "api/pyproject.toml": f'[project]\nname = "hats"\ndependencies = ["{queue}"]',
        "Dockerfile": "FROM python",
        "api/Dockerfile": 'FROM python\nCOPY api/ /app\nCMD ["serve"]',
    }
    draft = draft_image(files)
    assert (draft.dockerfile, queue in draft.lacks_worker) == ("api/Dockerfile", True)
    starts = f"FROM python\nCOPY api/ /app\nCMD {queue} worker a:b & serve"
    assert not draft_image(files | {"api/Dockerfile": starts}).lacks_worker


@pytest.mark.parametrize(
    ("entrypoint", "script", "is_named"),
    [("./go.sh", 'exec gunicorn a "$@"', True), ("gunicorn", "", True), ("./go.sh", 'prepare\nexec "$@"', False)],
)
def test_a_suggested_migration_passes_the_entrypoint(entrypoint: str, script: str, is_named: bool) -> None:
    draft = draft_image(DJANGO | {"Dockerfile": f'{SERVES}ENTRYPOINT ["{entrypoint}"]', "go.sh": script})
    assert ("migrate = " in draft.lacks_migration, "entrypoint = []" in draft.lacks_migration) == (True, is_named)


def test_a_quoted_step_of_the_start_shows_no_secret() -> None:
    script = "cd a\nAPI_KEY=hunter2 ./manage.py migrate\nAPI_KEY=hunter2 celery beat &\nserve"
    draft = draft_image({"Dockerfile": f"{BASE}CMD ./go.sh", "go.sh": script})
    assert ("a step in ./go.sh" in said(draft), "hunter2" in repr(draft)) == (True, False)
