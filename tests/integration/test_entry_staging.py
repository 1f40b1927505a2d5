"""Two real entries in front of production, and of a staging site on the second machine."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

from chaos.entries import DOMAIN
from flightmode.model.web.entry import EntryRequests, MachineDrain, MaintenanceMode
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.model.web.staging_site import StagingSite, authorization_header, digest_password
from flightmode.parts.app.deploy.staging.probe import StagingProbe, find_problem
from flightmode.parts.entry.haproxy.rules import stats
from tests.integration.entry_bed import Answer, Bed, bed_of
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

NAME = f"staging.{DOMAIN}"
SITE = StagingSite(NAME, "web2", 18001, digest_password("sesame"))
LOGIN = {"Authorization": authorization_header("sesame")}
MACHINES = ("web1", "web2")


async def answer_as_staging(request: web.BaseRequest) -> web.StreamResponse:
    headers = [(name.lower(), value) for name, value in request.headers.items()]
    return web.json_response({"app": "staging", "headers": headers})


@asynccontextmanager
async def run_site(bed: Bed) -> AsyncIterator[None]:
    runner = web.ServerRunner(web.Server(answer_as_staging), shutdown_timeout=0.01)
    await runner.setup()
    await web.TCPSite(runner, bed.entries["web2"].address, SITE.port).start()
    try:
        yield
    finally:
        await runner.cleanup()


async def ship_site(bed: Bed, machine: str) -> None:
    bed.entries[machine].ship(replace(bed.entries[machine].settings, staging=SITE))
    assert (await bed.controllers[machine].reconcile_once()).problem == ""


async def ask_staging(bed: Bed, machine: str, path: str = "/", **headers: str) -> Answer:
    return await bed.ask(machine, path, headers={"Host": NAME, "Connection": "close", **headers})


async def post_chunks(bed: Bed, machine: str) -> Answer:
    headers = {"Host": NAME, "Connection": "close", **LOGIN}
    return await bed.ask(machine, "/", "POST", headers=headers, data=b"order", chunked=True)


async def ask_raw(bed: Bed, machine: str, request: str) -> int:
    """Send a request that no library would, and return its status."""
    where = bed.entries[machine].address, bed.entries.site.https_port
    reader, writer = await asyncio.open_connection(*where, ssl=bed.trust, server_hostname=NAME)
    writer.write(f"{request}\r\n\r\n".encode())
    try:
        return int((await reader.readline()).split()[1])
    finally:
        writer.transport.abort()


async def visit(bed: Bed, machine: str, password: str = "sesame") -> str:
    """Look at the site as `deploy --staging` does."""
    where = bed.entries[machine].address, bed.entries.site.https_port
    asked = StagingProbe(*where, NAME, "/health", authorization_header(password), 0)
    return await asyncio.to_thread(find_problem, asked)


async def check_closed(bed: Bed, machine: str) -> None:
    wrong = {"Authorization": authorization_header("sesam")}
    stolen = {"Cookie": f"__Host-flightmode-staging={SITE.digest}"}
    probe = {"User-Agent": "Flightmode-probe", "X-Forwarded-Check": "staging"}
    for headers in ({}, wrong, stolen, probe):
        for path in ("/", "/health", "/static/app.css", "/.well-known/acme-challenge/../x"):
            answer = await ask_staging(bed, machine, path, **headers)
            assert (answer.status, answer.headers["WWW-Authenticate"][:6]) == (401, "Basic ")
    for host in (NAME.upper(), f"{NAME}.", f"{NAME}:443", f"{NAME}.:18443", f"x.{NAME}"):
        assert (await ask_staging(bed, machine, Host=host)).status == 401
        assert (await ask_staging(bed, machine, Host=host, **LOGIN)).app == "staging"
    assert await ask_raw(bed, machine, "GET / HTTP/1.0") == 401
    assert await ask_raw(bed, machine, f"GET https://{NAME}/ HTTP/1.1\r\nHost: {DOMAIN}") == 400


async def check_open(bed: Bed, machine: str) -> None:
    first = await ask_staging(bed, machine, "/health", **LOGIN)
    assert (first.app, first.headers["X-Robots-Tag"]) == ("staging", "noindex, nofollow")
    assert first.headers["Cache-Control"] == "no-store"
    assert not {"authorization", "x-forwarded-check"} & dict(first.sent).keys()
    cookie = first.headers["Set-Cookie"].partition(";")[0]
    later = await ask_staging(bed, machine, Cookie=f"a=b; {cookie}", Authorization="Bearer mine")
    assert (later.app, dict(later.sent)["authorization"]) == ("staging", "Bearer mine")


async def check_files_and_bodies(bed: Bed, machine: str) -> None:
    assert (await ask_staging(bed, machine, "/static/app.css", **LOGIN)).body == b"staging"
    assert (await bed.ask(machine, "/static/app.css")).body == b"app"
    missed = await ask_staging(bed, machine, "/static/other.css", **LOGIN)
    posted = await post_chunks(bed, machine)
    assert (missed.app, posted.app) == ("staging", "staging")
    assert dict(posted.sent)["content-length"] == "5"
    for each in (missed, posted):
        assert not {"x-forwarded-return", "x-forwarded-check"} & dict(each.sent).keys()
        assert "X-Flightmode-Staging" not in each.headers


async def check_full_disk(bed: Bed, machine: str) -> None:
    """The entry that the client has reached collects the body, so only it can end the upload."""

    async def never_end() -> AsyncIterator[bytes]:
        yield bytes(2**20)
        await asyncio.Event().wait()

    async def look() -> bool:
        await bed.controllers[machine].reconcile_once()
        return upload.done()

    headers = {"Host": NAME, **LOGIN}
    upload = asyncio.create_task(bed.ask(machine, "/", "POST", headers=headers, data=never_end()))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stats, "SPARE_BYTES", 2**62)
        await until(look, "the upload has ended")
    with suppress(aiohttp.ClientError):
        assert (await upload).status >= 500


async def test_only_the_password_opens_the_site_and_production_never_answers(
    tmp_path: Path,
) -> None:
    async with bed_of(tmp_path, 2, domains=(DOMAIN, NAME), static=("/static/",)) as bed:
        for entry in bed.entries:
            for root in (entry.app_root, entry.staging_root):
                (root / STATIC / SERVED / "static").mkdir(parents=True)
                (root / STATIC / SERVED / "static/app.css").write_text(root.name)
        async with run_site(bed):
            assert "does not know the site" in await visit(bed, "web1")
            await ship_site(bed, "web1")
            assert await visit(bed, "web1") == "GET /health answers 503"
            assert (await post_chunks(bed, "web1")).status == 503
            await ship_site(bed, "web2")
            assert "another password" in await visit(bed, "web1", "sesam")
            for machine in MACHINES:
                await check_files_and_bodies(bed, machine)
                await check_full_disk(bed, machine)
            # Chunks never go from one HAProxy to another, so the site's nginx has no part.
            bed.entries["web2"].stop_nginx()
            assert dict((await post_chunks(bed, "web1")).sent)["content-length"] == "5"
            await asyncio.to_thread(bed.entries["web2"].start_nginx)
            for machine in MACHINES:
                assert await visit(bed, machine) == ""
                await check_closed(bed, machine)
                await check_open(bed, machine)
                marked = {**LOGIN, "X-Forwarded-Check": "staging"}
                assert (await bed.ask(machine, "/shop", headers=marked)).app == machine
                wishes = EntryRequests(drains=(MachineDrain("web2"),), maintenance=MaintenanceMode())
                await bed.order(machine, wishes)
                assert (await ask_staging(bed, machine, **LOGIN)).app == "staging"
        for machine in MACHINES:
            down = await ask_staging(bed, machine, **LOGIN)
            assert (down.status, b"deploy --staging" in down.body) == (503, True)
            assert bed.apps[machine].seen == [("GET", "/shop")]
            report = await bed.controllers[machine].reconcile_once()
            assert (report.requests <= 2, report.failed) == (True, 0), "only production counts"


async def test_the_name_of_a_removed_site_never_leads_to_production(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, domains=(DOMAIN, NAME)) as bed:
        entry = bed.entries["web1"]

        async def ship(staging: StagingSite | None, *domains: str) -> int:
            site = replace(entry.settings.site, domains=domains)
            entry.ship(replace(entry.settings, site=site, staging=staging))
            assert (await bed.controllers["web1"].reconcile_once()).problem == ""
            assert (await bed.ask("web1", "/shop", headers={"Connection": "close"})).app == "web1"
            return (await ask_staging(bed, "web1", "/pay")).status

        assert await ship(replace(SITE, machine="web1"), DOMAIN, NAME) == 401
        assert await ship(None, DOMAIN) == 410
        assert await ship(None, DOMAIN, f"*.{DOMAIN}") == 410
        assert (await ask_staging(bed, "web1", "/pay", Host=f"x.{NAME}")).status == 410
        assert (await ask_staging(bed, "web1", Host=f"x{NAME}")).app == "web1"
        assert await ship(None, DOMAIN, f"x.{NAME}") == 410
        assert (await ask_staging(bed, "web1", Host=f"x.{NAME}")).app == "web1"
        assert ("GET", "/pay") not in bed.apps["web1"].seen
        assert await ship(None, DOMAIN, NAME) == 200
