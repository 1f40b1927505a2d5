"""The conductor brings images to two machines in memory, and a real shell runs the scripts that keep them."""

import json
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.app import Application, Image
from flightmode.errors import ChunksMissing, ConfigInvalid, ReleaseMisconfigured
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.app_report import LocalFiles
from flightmode.model.app.image_release import ImageRelease
from flightmode.parts.app.deploy.steps import switch_release
from flightmode.parts.app.machines import disk_scripts, steps
from flightmode.parts.app.machines.image_access import (
    BIND_DROP_IN,
    list_drop_ins,
    prepare_for_image,
    render_repair_command,
)
from flightmode.parts.app.machines.steps import ScanLayers
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.release.archive import read_image
from flightmode.parts.app.release.check.check_release import describe_setup
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding
from flightmode.parts.app.release.check.rules.volume_findings import judge_volumes
from flightmode.parts.app.release.image import pack
from flightmode.parts.app.release.image import steps as image_scripts
from flightmode.parts.app.release.image.builder import advise_on_port
from flightmode.remote.port import RemoteCommandResult
from flightmode.store import codec
from tests.unit.parts.app.deploy.conducted_cluster import Runner
from tests.unit.parts.app.deploy.image_cluster import ImageCluster, make_image, make_image_cluster, store_image
from tests.unit.parts.app.deploy.two_machines import OK, WITH_ENTRY, Killed
from tests.unit.parts.app.machines.scratch import Scratch

CONFIG = parse_config(WITH_ENTRY, name="it")


@pytest.fixture
def images(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ImageCluster:
    return make_image_cluster(monkeypatch, tmp_path)


@pytest.mark.slow
async def test_a_machine_gets_only_the_chunks_that_it_lacks(images: ImageCluster) -> None:
    await images.deploy("a", make_image(b"base", b"one"), b"base", b"one")
    images.chunks["fra"].clear()
    second = make_image(b"base", b"two")
    assert (await images.deploy("b", second, b"two")).error is None
    assert sorted(images.received) == [("ams", b"two"), ("fra", b"base"), ("fra", b"two")]
    assert images.cluster.releases == ["b", "b"]
    assert (await images.cluster.read()).layers["b"] == tuple(layer.key for layer in second.layers)


@pytest.mark.slow
async def test_the_layers_of_a_failed_deploy_do_not_count_as_known(images: ImageCluster) -> None:
    await images.deploy("a", make_image(b"base"), b"base")
    images.cluster.broken.add("b")
    assert (await images.deploy("b", make_image(b"base", b"two"), b"two")).error is not None
    assert (await images.cluster.read()).layers.keys() == {"a"}


async def test_a_layer_that_nobody_has_intact_is_uploaded_by_the_next_deploy(images: ImageCluster) -> None:
    await images.deploy("a", make_image(b"base"), b"base")
    images.chunks["ams"][compute_digest(b"base")] = b"bane"
    images.chunks["fra"].clear()
    outcome = await images.deploy("b", make_image(b"base", b"two"), b"two")
    assert (outcome.error.code, "Deploy that image again" in outcome.error.message) == (ChunksMissing.code, True)
    record = await images.cluster.read()
    assert (record.layers, record.deploys.target, images.cluster.releases) == ({}, "", ["a", "a"])


@pytest.mark.slow
async def test_a_volume_stops_a_first_deploy_even_if_a_node_without_the_upload_takes_over(images: ImageCluster) -> None:
    def die_after_the_builds(event: str) -> None:
        if event == "build fra":
            raise Killed

    images.cluster.after_event = die_after_the_builds
    with pytest.raises((Killed, BaseExceptionGroup)):
        await images.deploy("a", replace(make_image(b"base"), volumes=("/data", "/tmp")), b"base", stops=True)
    images.delete_uploads()
    error = (await images.cluster.conduct()).error
    assert error is not None
    assert (error.code, "VOLUME '/data', which" in error.message) == (ReleaseMisconfigured.code, True)
    assert images.cluster.releases == ["", ""]


def test_the_printed_line_makes_a_volume_disposable() -> None:
    def judge(lines: str) -> list[ReleaseFinding]:
        setup = describe_setup(parse_config(f"{WITH_ENTRY}\n[app.image]\n{lines}", name="it"))
        return list(judge_volumes(replace(make_image(), volumes=("/cache/", "logs")), setup.disposable_volumes))

    (refusal,) = judge('disposable_volumes = ["/cache"]')
    assert (refusal.is_sure, refusal.faults) == (True, ("volume /logs",))
    assert judge(refusal.remedy[-1].removeprefix("[app.image] ")) == []
    with pytest.raises(ConfigInvalid, match="absolute path"):
        judge('disposable_volumes = ["logs"]')


@pytest.mark.slow
async def test_the_conductor_stops_at_a_volume_that_the_running_image_lacks(images: ImageCluster) -> None:
    base = make_image(b"base")
    await images.deploy("a", replace(base, volumes=("/data", "/logs")), b"base")
    assert (await images.deploy("b", replace(base, volumes=("/data",)), stops=True)).error is None
    error = (await images.deploy("c", replace(base, volumes=("/data", "/logs")), stops=True)).error
    assert error is not None
    assert (error.code, images.cluster.releases) == (ReleaseMisconfigured.code, ["b", "b"])


async def test_a_deploy_stops_before_it_discards_files_in_a_layer(
    images: ImageCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await images.deploy("a", make_image(b"base"), b"base")
    files = {"pid": 7, "unit": PRODUCTION.web_unit, **asdict(LocalFiles(2, 9, "/app/\x1bmedia"))}
    scan = json.dumps({"at_s": 5, "files": [files], "full": None, "restart": None})
    perform = Runner.perform

    async def perform_with_layers(
        runner: Runner, step: steps.MachineStep, token: str, stdin: bytes | None = None
    ) -> RemoteCommandResult:
        if isinstance(step, ScanLayers):
            return replace(OK, out=f"6.25\n{scan}")
        result = await perform(runner, step, token, stdin)
        has_layers = isinstance(step, steps.Inspect) and runner.host.name == "fra"
        return replace(result, out=f"layers writable\n{result.out}") if has_layers else result

    monkeypatch.setattr(Runner, "perform", perform_with_layers)
    error = (await images.deploy("b", make_image(b"base"), stops=True)).error
    assert error is not None
    assert (error.code, images.cluster.releases) == (ReleaseMisconfigured.code, ["a", "a"])
    assert "on fra has 2 files of your application, mostly in /app/\\x1bmedia" in error.message
    assert (await images.deploy("b", make_image(b"base"))).error is None
    assert images.cluster.releases == ["b", "b"]


@pytest.mark.parametrize(
    ("output", "ports", "remedy"),
    [
        ("Connection refused", (3000,), "`port = 3000`"),
        ("Connection refused", (80,), "`port = 80` in [app.image]"),
    ],
)
def test_a_remedy_is_offered_only_for_a_cause_that_was_seen(output: str, ports: tuple[int, ...], remedy: str) -> None:
    image = replace(make_image(b"base"), ports=ports)
    (advice,) = advise_on_port(image, CONFIG, output)
    assert remedy in advice
    assert advise_on_port(image, CONFIG, "ImportError") == []
    assert advise_on_port(replace(image, port=ports[0]), CONFIG, output) == []


@pytest.mark.parametrize(("setting", "wanted"), [(None, ("/start",)), ((), ()), (("tini",), ("tini",))])
def test_the_setting_replaces_or_removes_the_entrypoint(
    setting: tuple[str, ...] | None, wanted: tuple[str, ...]
) -> None:
    image = replace(make_image(b"base"), entrypoint=("/start",))
    archive = pack._write_archive(image, Application(command="serve", image=Image(entrypoint=setting)))
    assert read_image(archive).entrypoint == wanted


def test_a_release_keeps_the_port_with_which_it_was_deployed() -> None:
    archive = pack._write_archive(make_image(b"base"), Application(command="serve", image=Image(port=80)))
    assert read_image(archive).port == 80


def read_chunks(machine: Scratch) -> set[bytes]:
    return {chunk.read_bytes() for chunk in (machine.root / "chunks").iterdir()}


@pytest.mark.slow
def test_a_chunk_stays_as_long_as_a_kept_image_has_it(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    for release in ("kept", "running", "old"):
        store_image(machine, release, b"base", release.encode())
        (machine.root / "releases" / release).mkdir()
    store_image(machine, "coming", b"base", b"coming")
    store_image(machine, "half-deleted", b"half-deleted")
    (machine.root / "current").symlink_to(machine.root / "releases" / "running")
    assert machine.sh("set -e\n" + disk_scripts.prune_releases(PRODUCTION, ["kept", "coming"])).status == 0
    assert read_chunks(machine) == {b"base", b"kept", b"running", b"coming"}


@pytest.mark.slow
def test_a_failed_unpacking_deletes_the_damaged_chunks(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (tmp_path / "run").mkdir()
    store_image(machine, "a", b"base", b"top")
    (machine.root / "chunks" / compute_digest(b"base")).write_bytes(b"bane")
    machine.program("bin/systemd-run", "#!/bin/sh\nexit 1")
    ran = machine.sh("set -e\n" + image_scripts.load_release(CONFIG, "a"))
    assert (ran.status, "repeat the command" in ran.out) == (1, True)
    assert read_chunks(machine) == {b"top"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spare_mb", "build", "status"), [(0, "exit 0", 0), (0, "exit 3", 3), (2**40, "exec sleep 600", 1)]
)
def test_a_build_ends_when_the_disk_is_short(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, spare_mb: int, build: str, status: int
) -> None:
    monkeypatch.setattr(image_scripts, "SPARE_MB", spare_mb)
    monkeypatch.setattr(image_scripts, "LARGEST_DISK_RESERVE_BYTES", spare_mb * 2**20)
    monkeypatch.setattr(image_scripts, "run_in_sandbox", lambda _config, _unit, _release, script, *_: f"({script})")
    machine = Scratch(tmp_path)
    (tmp_path / "store").mkdir()
    machine.program("etc/run-image", '#!/bin/sh\n[ "$1" != build ] || eval "$2"')
    config = CONFIG.model_copy(update={"app": CONFIG.app.model_copy(update={"build": build})})
    script = image_scripts.load_release(config, "a").partition("\nchown -hR")[0]
    ran = machine.sh(f"set -e; install() {{ :; }}\n{script}")
    assert (ran.status, "what app.build writes does not fit" in ran.out) == (status, bool(spare_mb))


@pytest.mark.slow
def test_only_an_image_gets_namespaces_and_closed_ports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightmode.parts.app.deploy.steps.check_health", lambda *_, **__: ":")
    machine = Scratch(tmp_path)
    store_image(machine, "image", b"base")
    for program in ("systemctl", "nft"):
        machine.program(f"bin/{program}", "#!/bin/sh")
    files = [*(Path(machine.moved(path)) for path in list_drop_ins(PRODUCTION)), tmp_path / "etc/image.nft"]
    for release in ("source", "image", "source"):
        (machine.root / "releases" / release).mkdir(exist_ok=True)
        ran = machine.sh("set -e\n" + switch_release(CONFIG, release))
        assert ran.status == 0, ran.err
        assert {file.exists() for file in files} == {release == "image"}


@pytest.mark.slow
def test_only_an_image_with_a_port_of_its_own_may_bind_any_port(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flightmode.parts.app.deploy.steps.check_health", lambda *_, **__: ":")
    machine = Scratch(tmp_path)
    for program in ("systemctl", "nft"):
        machine.program(f"bin/{program}", "#!/bin/sh")
    for release, port in (("plain", None), ("fixed", 80)):
        store_image(machine, release, b"base")
        image = ImageRelease("registry", "amd64", (), env=('NOTE="port": 1',), port=port)
        (machine.root / "images" / release).write_bytes(codec.dump(image))
    drop_in = Path(machine.moved(BIND_DROP_IN))
    for release in ("fixed", "plain", "fixed", "source"):
        (machine.root / "releases" / release).mkdir(exist_ok=True)
        ran = machine.sh("set -e\n" + switch_release(CONFIG, release))
        assert ran.status == 0, ran.err
        assert drop_in.exists() == (release == "fixed")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("current", "is_switching", "stays"), [("source", False, False), ("source", True, True), ("image", False, True)]
)
def test_a_start_after_an_interrupted_switch_takes_the_sandbox_of_images_from_a_source_release(
    tmp_path: Path, current: str, is_switching: bool, stays: bool
) -> None:
    machine = Scratch(tmp_path)
    store_image(machine, "image", b"base")
    for program in ("systemctl", "nft"):
        machine.program(f"bin/{program}", "#!/bin/sh")
    link = f"ln -sfn {PRODUCTION.releases_dir}/{current} {PRODUCTION.current_link}"
    prepare = prepare_for_image(PRODUCTION, "image")
    assert machine.sh(f"set -e; {link}; mkdir -p {PRODUCTION.deploy_dir}\n{prepare}").status == 0
    lock = f"exec 8>{PRODUCTION.deploy_dir}/step; flock 8\n" if is_switching else ""
    assert machine.sh(lock + render_repair_command(PRODUCTION)).status == 0
    assert {Path(machine.moved(path)).exists() for path in list_drop_ins(PRODUCTION)} == {stays}


@pytest.mark.slow
def test_a_failed_load_and_pruning_both_free_the_store(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    for name in ("run", "store"):
        (tmp_path / name).mkdir()
    store_image(machine, "a", b"base")
    # It fails the load, and runs the command of any other unit, in which `$$` means `$`.
    run = 'for last; do :; done; [ "$last" != own ] && sh -c "$(printf %s "$last" | sed \'s/[$][$]/$/g\')"'
    machine.program("bin/systemd-run", f"#!/bin/sh\n{run}")
    machine.program("etc/run-image", '#!/bin/sh\necho "$1 $6" >> "$MACHINE/verbs"')
    assert machine.sh("set -e\n" + image_scripts.load_release(CONFIG, "a")).status == 1
    assert machine.sh("set -e\n" + disk_scripts.prune_releases(PRODUCTION, ["a"])).status == 0
    assert (tmp_path / "verbs").read_text() == "store prune\n" * 2


@pytest.mark.slow
def test_podman_is_asked_for_room_before_a_build_only_if_the_disk_lacks_it(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (tmp_path / "store").mkdir()
    store_image(machine, "a", b"base")
    machine.program("etc/prune-images", "echo pruned")
    for archive_bytes, is_pruned in ((0, False), (2**60, True)):
        result = machine.sh("set -e\n" + disk_scripts.free_disk_space(PRODUCTION, ["a"], archive_bytes))
        assert ("pruned" in result.out) == is_pruned


def test_only_the_new_releases_static_files_can_stop_a_deploy(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    store_image(machine, "old", b"base")
    machine.program("bin/systemd-run", "#!/bin/sh\nexit 1")
    for target, status in (("new", 0), ("old", 1)):
        script = image_scripts.copy_static_folders(CONFIG, ["new", "old"], target, "setting")
        assert machine.sh(f"set -e\n{script}").status == status
