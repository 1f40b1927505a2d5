"""RetryMiddleware under gunicorn and uvicorn, and its counterpart for SQLAlchemy.

A trigger of a real PostgreSQL raises the errors.  test_behind_the_proxy.py has a real failover.
"""

import hashlib
import json
import os
import re
import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import pytest
import sqlalchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from bench.harness.postgres_servers import Server
from tests.integration.server_dirs import room
from tests.wait import WAIT_S

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SCHEMA = """
CREATE TABLE orders (key text);
CREATE FUNCTION place() RETURNS int LANGUAGE sql AS $$ INSERT INTO orders VALUES ('hidden') RETURNING 1 $$;
CREATE VIEW ordering AS SELECT place();
CREATE VIEW "Outer view" AS TABLE ordering;
CREATE FUNCTION tenant() RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN 1; END $$;
CREATE VIEW listing AS SELECT upper(key) FROM orders;
CREATE TABLE failures (moment text, code text);
CREATE SEQUENCE tries;
CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF NEW.moment = 'always' OR (NEW.moment = TG_ARGV[0] AND nextval('tries') = 1) THEN
        RAISE 'planned' USING ERRCODE = NEW.code;
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER early AFTER INSERT ON failures FOR EACH ROW EXECUTE FUNCTION fail('now');
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON failures INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fail('commit');
"""
RESET = "DELETE FROM orders; DELETE FROM failures; ALTER SEQUENCE tries RESTART"
SERVERS = {
    "wsgi": "gunicorn --threads 2 --bind fd://{} django_steps:wsgi",
    "asgi": "uvicorn --fd {} --lifespan off django_steps:asgi",
}
TOKEN = "t" * 32


def failure(moment, code="40001"):
    return f"INSERT INTO failures VALUES ('{moment}', '{code}')"


def count_rows(server, table):
    with server.connect() as direct:
        return direct.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


@pytest.fixture(scope="module")
def server():
    with room("fm-retry-") as base, ExitStack() as stack:
        server = Server(base, "ams", settings="log_statement = all\n")
        server.create()
        stack.callback(server.kill)
        server.start()
        server.sql(SCHEMA)
        yield server


@dataclass
class Visit:
    status: int
    text: str
    counts: Counter[str]
    orders: int

    @property
    def outcome(self):
        return self.status, self.counts["runs"], self.orders


@pytest.fixture(scope="module", params=["wsgi", pytest.param("asgi", marks=slow)])
def visit(request, server, tmp_path_factory):
    async def post(view, steps, *, data=None, token=TOKEN, **query):
        server.sql(RESET)
        headers = {"Cookie": f"csrftoken={TOKEN}", "X-CSRFToken": token}
        async with aiohttp.ClientSession(f"http://127.0.0.1:{listener.getsockname()[1]}") as web:
            async with web.post(f"/{view}", params={"step": steps, **query}, data=data, headers=headers) as got:
                text = await got.text()
            async with web.get("/counts") as counted:
                return Visit(got.status, text, Counter(await counted.json()), count_rows(server, "orders"))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        argv = [sys.executable, "-m", *SERVERS[request.param].format(listener.fileno()).split()]
        env = os.environ | {"DATABASE_PORT": str(server.port), "PYTHONPATH": str(ROOT / "client")}
        env["HOME"] = str(tmp_path_factory.mktemp("home"))
        process = subprocess.Popen(argv, cwd=Path(__file__).parent, env=env, pass_fds=[listener.fileno()])
        try:
            yield post
        finally:
            process.terminate()
            process.wait(WAIT_S)


@pytest.mark.parametrize(
    ("view", "steps"),
    [
        ("atomic", ["write", "fail"]),
        ("atomic", ["write", failure("commit")]),
        ("atomic", ["write", failure("now", "40P01")]),
        ("atomic", ["SELECT place()", "atomic", "fail"]),
        ("atomic", ["copy", "fail"]),
        ("plain", ["", "fail", "write"]),
        ("plain", ["SELECT count(*) AS system, now() FROM listing", "atomic", "write", "fail"]),
        ("plain", ["atomic", "/* a page */ SELECT * FROM orders", "end", "atomic", "write", "fail"]),
        ("awaited", ["SELECT 1", "atomic", "write", "fail"]),
    ],
)
async def test_a_request_that_has_committed_nothing_runs_again_unreported(visit, view, steps):
    done = await visit(view, steps)
    assert (done.outcome, done.counts["reports"]) == ((200, 2, 1), 0)


@pytest.mark.parametrize(
    ("view", "steps"),
    [
        *(("plain", [way]) for way in ("write", "copy", "callproc", "many", "iterator", "stream", "driver")),
        ("plain", ["atomic", "write", "end"]),
        ("plain", ["atomic", "SELECT PLACE()", "end"]),
        ("plain", ['SELECT * FROM "Outer view"']),
        ("plain", ["WITH new AS (INSERT INTO orders VALUES ('')) SELECT 1"]),
        ("plain", ["DO $$ BEGIN PERFORM place(); END $$"]),
        ("atomic", ["write", "COMMIT"]),
        ("atomic", ["write", "SELECT 1; COMMIT; BEGIN"]),
        ("atomic", ["own", "write", "end"]),
        ("atomic", ["other"]),
        ("atomic", ["thread"]),
        ("awaited", ["write"]),
    ],
)
async def test_a_request_that_has_committed_runs_once(visit, view, steps):
    done = await visit(view, [*steps, "fail"])
    assert (done.outcome, done.counts["reports"]) == ((500, 1, 1), 1)


@pytest.mark.parametrize(
    "steps",
    [
        [failure("now", "08007")],
        [failure("now", "23505")],
        ["atomic", failure("commit", "08007")],
        ["catch", "atomic", failure("now", "08007"), "end", failure("always")],
        ["sqlite", "fail"],
    ],
)
async def test_a_doubt_or_another_error_ends_the_request(visit, steps):
    assert (await visit("plain", steps)).outcome == (500, 1, 0)


@pytest.mark.parametrize(
    ("view", "steps", "orders"),
    [
        ("plain", ["write"], 1),
        ("plain", ["atomic", "write", "end", "atomic"], 1),
        ("plain", ["DO $$ BEGIN PERFORM place(); END $$"], 1),
        ("plain", ["WITH new AS (INSERT INTO orders VALUES ('a') RETURNING key) SELECT * FROM new"], 1),
        ("plain", ["hook", "WITH new AS (SELECT 'a')\nINSERT INTO orders TABLE new"], 1),
        ("plain", ["WITH locked AS (SELECT * FROM orders FOR UPDATE) SELECT * FROM locked"], 0),
        ("atomic", ["other"], 1),
        ("atomic", ["own", "write", "end"], 1),
        ("awaited", ["write"], 1),
        ("plain", [], 0),
        ("plain", ["SELECT 1", "atomic", "write"], 0),
        ("atomic", ["write"], 0),
        ("awaited", ["SELECT 1"], 0),
    ],
)
async def test_only_a_request_that_has_written_nothing_is_invited_to_come_again(visit, view, steps, orders):
    done = await visit(view, [*steps, failure("always", "57P03")])
    assert done.outcome == (500 if orders else 503, 1, orders)
    assert ("Please check" if orders else "try again") in done.text


@pytest.mark.slow
async def test_the_third_failure_is_reported(visit):
    done = await visit("atomic", ["write", failure("always")])
    assert (done.outcome, done.counts["reports"]) == ((500, 3, 0), 1)


@pytest.mark.slow
async def test_later_middleware_and_a_lazy_template_belong_to_the_request(visit):
    assert (await visit("atomic", ["write"], before="fail")).outcome == (200, 2, 1)
    assert (await visit("atomic", ["write"], after="fail")).outcome == (500, 1, 1)
    for place in ("before", "after"):
        done = await visit("atomic", ["fail"], **{place: "write"})
        assert (done.outcome, done.counts["reports"]) == ((500, 1, 1), 1)
    assert (await visit("lazy", ["SELECT 1"])).outcome == (200, 2, 0)
    assert (await visit("lazy", ["write"])).outcome == (500, 1, 1)
    assert (await visit("atomic", ["write"], before="fail", token="w" * 32)).outcome == (403, 2, 0)


@pytest.mark.slow
async def test_a_commit_hook_runs_once(visit):
    for view, steps, status in (
        ("atomic", ["hook", "write", failure("commit")], 200),
        ("plain", ["hook", "fail"], 500),
        ("plain", ["atomic", "hook", "end", "fail"], 500),
    ):
        done = await visit(view, steps)
        assert (done.status, done.counts["hooks"]) == (status, 1)


def upload(content):
    form = aiohttp.FormData()
    form.add_field("file", content, filename="photo")
    return form


@pytest.mark.slow
async def test_the_second_run_gets_the_whole_body_and_no_session_or_message_of_the_first(visit):
    body = b"".join(b"line %d\n" % each for each in range(30_000))
    for options in ({"data": body}, {"data": body, "lines": ""}, {"data": upload(body)}):
        done = await visit("atomic", ["write", "fail"], **options)
        assert (done.outcome, json.loads(done.text)) == ((200, 2, 1), [1, 1, hashlib.sha256(body).hexdigest()])


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Sending a large body")
async def test_a_large_upload_arrives_whole_but_is_not_repeated(visit):
    body = os.urandom(3_000_000)
    assert hashlib.sha256(body).hexdigest() in (await visit("atomic", ["write"], data=upload(body))).text
    assert (await visit("atomic", ["write", "fail"], data=upload(body))).outcome == (500, 1, 0)


@pytest.mark.slow
@pytest.mark.parametrize("visit", ["asgi"], indirect=True)
async def test_django_still_refuses_a_large_body_without_a_length(visit):
    async def send_chunks():
        for _ in range(3):
            yield bytes(2**20)

    assert (await visit("atomic", ["write"], data=send_chunks())).outcome == (400, 1, 0)


async def test_an_ordinary_request_gets_no_sql_of_the_middleware(visit, server):
    start = server.log.stat().st_size
    await visit("atomic", ["SELECT 1", "write"])
    logged = re.findall(r"(?:statement|execute \S+): (.*)", server.log.read_bytes()[start:].decode())
    own = [each for each in logged[1:-1] if "TimeZone" not in each]
    assert own == ["BEGIN", "SELECT 1", "INSERT INTO orders VALUES ('plain')", "COMMIT"]


@slow
def test_a_wrong_order_of_the_middleware_is_refused():
    ours = "flightmode_client.django.RetryMiddleware"
    for listed, advice in (
        (["django.contrib.sessions.middleware.SessionMiddleware", ours], "before SessionMiddleware"),
        ([ours, "flightmode_client.django.DatabaseAwayMiddleware"], "after DatabaseAwayMiddleware"),
    ):
        program = f"from django.conf import settings; settings.configure(MIDDLEWARE={listed})\n"
        program += "from django.core.wsgi import get_wsgi_application; get_wsgi_application()"
        done = subprocess.run([sys.executable, "-c", program], cwd=ROOT / "client", capture_output=True, text=True)
        assert f"Put RetryMiddleware {advice}" in done.stderr


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "failures"
    moment: Mapped[str] = mapped_column(primary_key=True)
    code: Mapped[str]


@slow
def test_the_manual_s_handler_for_sqlalchemy_runs_again_only_after_a_rollback(server, request):
    engine = sqlalchemy.create_engine(f"postgresql+psycopg://postgres@127.0.0.1:{server.port}/postgres")
    request.addfinalizer(engine.dispose)
    page = (ROOT / "docs/how-to/retry-requests.md").read_text()
    names = {"engine": engine, "Order": Order}
    exec(page.partition("## SQLAlchemy")[2].split("```")[1].removeprefix("python"), names)
    for moment in ("now", "commit"):
        server.sql(RESET)
        names["place_order"]({"moment": moment, "code": "40001"})
        assert count_rows(server, "failures") == count_rows(server, "tries WHERE last_value = 2") == 1
    server.sql(RESET)
    with pytest.raises(sqlalchemy.exc.OperationalError, match="planned"):
        names["place_order"]({"moment": "commit", "code": "08007"})
    with names["Session"].begin() as session:
        session.commit()
        with pytest.raises(sqlalchemy.exc.InvalidRequestError, match="closed transaction"):
            session.execute(sqlalchemy.text(failure("now")))


async def test_a_task_that_outlives_the_first_run_writes_nothing(visit):
    assert (await visit("outlived", ["fail", "write"])).outcome == (200, 2, 1)


async def test_a_stable_function_in_plpgsql_is_no_write(visit):
    assert (await visit("plain", ["SELECT tenant()", "fail", "write"])).outcome == (200, 2, 1)
