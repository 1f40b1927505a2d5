"""A build on a host.  A real shell runs the commands; apt, systemd and cargo are scripts."""

import gzip
import os
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.errors import HostUnfit, HostUnreachable, RequestWrong, StepFailed
from flightmode.model.hosts.durable_shell import render_flushed
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.apply import prepare_release_for_plans, run_plans
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.release.cargo import compile_locally
from flightmode.provision.release.compile_on_host import JOB_MB, LEAST_MB, LOOK, BuildHost, inspect_build_host
from flightmode.provision.release.prepare import choose_builder
from flightmode.provision.release.read_installed_source import RUST, ReleaseSource
from flightmode.provision.release.wheels import release_from_source
from tests.unit.provision.release.parts import ARM, INTEL, TRIXIE, binaries, source
from tests.unit.provision.release.prepare_setup import ROLES, Host, name_roles, poll_often, prepare_all, rust_mirror

__all__ = ["poll_often", "rust_mirror"]


@pytest.mark.slow
async def test_one_host_of_each_processor_compiles_and_the_next_run_reuses_it(
    tmp_path: Path,
) -> None:
    hosts = {
        "new": Host(tmp_path / "new", debian="13"),
        "ams": Host(tmp_path / "ams"),
        "fra": Host(tmp_path / "fra"),
        "arm": Host(tmp_path / "arm", "aarch64", "13"),
    }
    for _ in range(2):
        release = release_from_source(source())
        await prepare_all(release, hosts, lambda _: None)
        assert [len(host.calls("cargo")) for host in hosts.values()] == [0, 1, 0, 1]
        assert release.binaries_for(ARM, HostRole.DATABASE) == binaries(183)
    assert hosts["ams"].calls("cargo")[0].endswith("--jobs 2")
    assert hosts["ams"].calls("apt")[-1].endswith("--no-remove gcc libc6-dev curl ca-certificates")
    assert list((tmp_path / "ams" / "tmpfiles.d").iterdir()) == []
    assert not (tmp_path / "ams" / "builds").exists()
    assert "--locked" in hosts["ams"].calls("cargo")[0]
    assert "--property=DynamicUser=yes" in hosts["ams"].calls("unit")
    assert hosts["ams"].calls("swap") == []


@pytest.mark.slow_but_first
@pytest.mark.parametrize("can_swap", [True, False])
async def test_a_running_node_of_1_gb_compiles_only_with_a_swap_file(tmp_path: Path, can_swap: bool) -> None:
    host = Host(tmp_path / "ams")
    host.facts += "MemAvailable: 350\n"
    if not can_swap:
        (host.cluster_dir / "container").touch()
    with nullcontext() if can_swap else pytest.raises(StepFailed, match="can't use a swap file"):
        await prepare_all(release_from_source(source()), {"ams": host}, print)
    mode, removal = host.calls("swap")
    assert mode == "600"
    assert f"swapoff {host.cluster_dir}/builds.swap" in removal
    assert ("--property=MemoryMax=300M" in host.calls("unit")) == can_swap
    assert (host.calls("malloc") == ["narenas:1,dirty_decay_ms:0"]) == can_swap


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "why"),
    [
        ("error[E0308]: mismatched types", "the build ended with status 101"),
        ("rustc (signal: 9, SIGKILL: kill)", "probably for lack of memory"),
    ],
)
async def test_a_failed_build_says_why_and_no_step_begins(tmp_path: Path, error: str, why: str) -> None:
    hosts = {name: Host(tmp_path / name) for name in ("ams", "fra")}
    (tmp_path / "ams" / "error").write_text(error)
    steps = (ProvisionStep("first", "echo first"), ProvisionStep("install", release=True))
    with pytest.raises(StepFailed, match=f"ams could not compile Flightmode: .*{why}") as failed:
        await run_plans(
            [HostPlan(n, (), steps, role=HostRole.DATABASE) for n in hosts],
            hosts,
            release_from_source(source()),
            print,
        )
    assert failed.value.message.endswith(f"cargo.tar.gz\n{error}")
    assert not hosts["ams"].has_toolchain()
    assert set(hosts["fra"].ran) == {LOOK}
    assert "echo first" not in hosts["ams"].ran
    assert release_from_source(source()).binaries_for(INTEL, HostRole.DATABASE) is None


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("is_missing", "why"),
    [(True, "could not download Rust.*FLIGHTMODE_RUST_MIRROR.*404"), (False, "does not have the pinned SHA-256")],
)
async def test_only_the_pinned_toolchain_runs(tmp_path: Path, rust_mirror: Path, is_missing: bool, why: str) -> None:
    host = Host(tmp_path / "ams")
    archive = rust_mirror / "cargo.tar.gz"
    # An empty gzip member at the end changes only the hash.
    archive.write_bytes(archive.read_bytes() + gzip.compress(b""))
    if is_missing:
        archive.unlink()
    with pytest.raises(StepFailed, match=f"(?s){why}"):
        await prepare_all(release_from_source(source()), {"ams": host}, print)
    assert host.calls("cargo") == []
    assert not host.has_toolchain()


@pytest.mark.parametrize(
    "mirror", ["127.0.0.1", "file:///rust", "http://me:secret@127.0.0.1", "http://127.0.0.1/?secret"]
)
async def test_a_wrong_mirror_is_refused_before_any_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mirror: str
) -> None:
    host = Host(tmp_path / "ams")
    monkeypatch.setenv("FLIGHTMODE_RUST_MIRROR", mirror)
    with pytest.raises(RequestWrong, match="FLIGHTMODE_RUST_MIRROR must be a URL") as refused:
        await prepare_all(release_from_source(source()), {"ams": host}, print)
    assert "secret" not in refused.value.message
    assert set(host.ran) == {LOOK}


@pytest.mark.slow
async def test_a_build_goes_on_without_the_connection_and_the_next_run_joins_it(
    tmp_path: Path,
) -> None:
    host, hold = Host(tmp_path / "ams"), tmp_path / "ams" / "hold"
    hold.touch()

    def loses_the_link(step: ProvisionProgress) -> None:
        if step.title.startswith("compiling"):
            raise HostUnreachable("lost")

    def lets_it_end(step: ProvisionProgress) -> None:
        if step.title.endswith("7 of 120 parts are compiled"):
            assert host.has_toolchain()
            hold.unlink()

    with pytest.raises(HostUnreachable):
        await prepare_all(release_from_source(source()), {"ams": host}, loses_the_link)
    assert f"R! {tmp_path}/ams/builds/*/cargo/toolchain" in host.calls("tmpfiles.d/flightmode-build.conf")
    await prepare_all(release_from_source(source()), {"ams": host}, lets_it_end)
    assert not hold.exists()
    assert len(host.calls("cargo")) == 1


async def test_nothing_is_compiled_for_a_host_that_has_the_release(tmp_path: Path) -> None:
    host = Host(tmp_path / "ams")
    plans = [HostPlan("ams", (), (ProvisionStep("first", "echo first"),))]
    await run_plans(plans, {"ams": host}, release_from_source(source()), print)
    assert host.ran == [render_flushed("echo first")]


def make_checkout(here: Host, monkeypatch: pytest.MonkeyPatch, cargo_version: str) -> ReleaseSource:
    """Make `here` this machine, with a checkout that needs Rust 1.100."""
    (here.cluster_dir / "version").write_text(cargo_version)
    monkeypatch.setenv("PATH", f"{here.cluster_dir}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("HERE", str(here.cluster_dir))
    monkeypatch.setattr("platform.libc_ver", lambda: ("glibc", "2.36"))
    mine = replace(source(), checkout=here.cluster_dir)
    for name, content in {"Cargo.toml": b'workspace.package.rust-version = "1.100"', "Cargo.lock": b""}.items():
        (here.cluster_dir / name).write_bytes(content)
        mine = replace(mine, package={**mine.package, f"{RUST}{name}": content})
    return mine


@pytest.mark.slow
@pytest.mark.parametrize("cargo_version", ["cargo 1.99.1 (1a2b3c4d5 2026-10-01)", ""])
async def test_a_host_compiles_for_a_checkout_whose_rust_is_too_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cargo_version: str
) -> None:
    machine = os.uname().machine
    here, host = Host(tmp_path / "here", machine), Host(tmp_path / "ams", machine, "13")
    await prepare_all(release_from_source(make_checkout(here, monkeypatch, cargo_version)), {"ams": host}, print)
    assert (len(here.calls("cargo")), len(host.calls("cargo"))) == (0, 1)


@pytest.mark.parametrize("fails", [False, True])
async def test_a_checkout_with_cargo_compiles_here_and_a_failure_is_not_passed_on_to_a_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    machine = os.uname().machine
    here, host = Host(tmp_path / "here", machine), Host(tmp_path / "ams", machine, "13")
    mine = make_checkout(here, monkeypatch, "cargo 1.100.0 (1a2b3c4d5 2026-11-01)")
    if fails:
        (here.cluster_dir / "error").write_text("error: mismatched types")
    with pytest.raises(StepFailed, match="mismatched types") if fails else nullcontext():
        await prepare_all(release_from_source(mine), {"ams": host}, print)
    assert len(here.calls("cargo")) == 1
    assert host.ran == [LOOK]


def test_the_output_of_an_earlier_build_is_not_taken_for_this_one_s(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With `build.target` in its configuration, cargo succeeds and writes somewhere else."""
    here = Host(tmp_path).cluster_dir
    monkeypatch.setenv("PATH", f"{here}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("HERE", str(here))
    sources = dict.fromkeys(("Cargo.toml", "Cargo.lock"), b"")
    for name in sources:
        (here / name).touch()
    assert compile_locally(here, sources, "release") == binaries(62)
    (here / "bin" / "cargo").write_text("#!/bin/sh\n")
    with pytest.raises(StepFailed, match="CARGO_BUILD_TARGET"):
        compile_locally(here, sources, "release")


@pytest.mark.slow
async def test_binaries_that_do_not_fit_are_not_kept(tmp_path: Path) -> None:
    host = Host(tmp_path / "ams")
    (host.cluster_dir / "made" / "lib_native.so").write_bytes(b"")
    with pytest.raises(StepFailed, match="do not fit Debian 12 on x86_64"):
        await prepare_all(release_from_source(source()), {"ams": host}, print)
    assert release_from_source(source()).binaries_for(INTEL, HostRole.DATABASE) is None


@pytest.mark.parametrize(("machine", "debian"), [("riscv64", "13"), ("x86_64", "22.04")])
async def test_an_unsupported_host_is_refused(tmp_path: Path, machine: str, debian: str) -> None:
    with pytest.raises(HostUnfit, match=f"ams does not answer like a supported host .*{debian}"):
        await inspect_build_host("ams", Host(tmp_path, machine, debian))


def choose(*hosts: BuildHost, role: HostRole = HostRole.DATABASE) -> BuildHost:
    return choose_builder(hosts, name_roles(each.name for each in hosts), INTEL, role)


def test_the_host_with_the_most_memory_compiles_and_the_primary_only_if_it_must() -> None:
    primary = BuildHost("ams", INTEL, 4, 8000, 0, 9000, is_primary=True)
    standby = BuildHost("fra", INTEL, 4, 4000, 0, 9000)
    small = BuildHost("lon", INTEL, 1, LEAST_MB - 1, 0, 9000)
    with_swap, full = replace(small, memory_mb=240, swap_mb=1024), replace(standby, disk_mb=100)
    assert choose(primary, with_swap, standby) == standby
    assert choose(primary, with_swap) == primary
    assert choose(small, with_swap) == with_swap
    assert choose(small, full, primary) == primary
    tight = replace(small, memory_mb=LEAST_MB)
    assert choose(tight, primary) == primary
    assert choose(tight, with_swap) == with_swap
    assert choose(tight, replace(with_swap, is_primary=True)) == tight
    assert choose(tight, replace(primary, memory_mb=JOB_MB - 1)) == tight
    assert choose(standby, replace(small, compiles=True)).name == "lon"
    assert choose(primary, replace(standby, kind=ARM), replace(standby, kind=TRIXIE)) == primary
    assert [each.max_parallel_jobs for each in (primary, with_swap)] == [4, 1]
    with pytest.raises(HostUnfit, match=r"lon has \d+ MB of free memory.*\n  fra has 100 MB free"):
        choose(small, full)


def test_a_serving_node_of_1_gb_can_compile() -> None:
    """It has this much free memory in tests/hosts/test_real_kernel.py."""
    node = BuildHost("ams", TRIXIE, 2, 243, 0, 17600, is_primary=True)
    assert (node.lacks_swap, node.reason_cannot_compile) == (True, "")


@pytest.mark.parametrize("swap_mb", [0, 2048])
def test_a_host_with_less_memory_than_was_measured_does_not_compile(swap_mb: int) -> None:
    """The build was measured with 150 MB, and the host keeps 50 MB."""
    assert "has 199 MB of free memory" in BuildHost("wit", TRIXIE, 1, 199, swap_mb, 17600).reason_cannot_compile


def test_the_witness_and_an_application_s_machine_compile_only_for_their_own_role() -> None:
    node = BuildHost("ams", INTEL, 1, JOB_MB, 0, 9000)
    full = replace(node, disk_mb=0)
    wit, web = (BuildHost(name, INTEL, 8, 8000, 0, 9000) for name in ROLES)
    assert [choose(node, wit, web, role=role) for role in HostRole] == [node] * 3
    assert [choose(full, wit, web, role=role) for role in ROLES.values()] == [wit, web]
    with pytest.raises(HostUnfit, match="ams has 0 MB free"):
        choose(full, replace(wit, compiles=True), web)


@pytest.mark.slow
async def test_a_node_compiles_for_itself_although_a_witness_with_an_older_glibc_must_too(
    tmp_path: Path,
) -> None:
    hosts = {"wit": Host(tmp_path / "wit"), "ams": Host(tmp_path / "ams", debian="13")}
    newer, release = binaries(needs="GLIBC_2.39"), release_from_source(source())
    for name, content in newer.outputs.items():
        (tmp_path / "ams/made" / name).write_bytes(content)
    await prepare_all(release, hosts, print)
    assert release.binaries_for(TRIXIE, HostRole.DATABASE) == newer
    assert release.binaries_for(INTEL, HostRole.WITNESS) == binaries()
    assert release.binaries_for(INTEL, HostRole.DATABASE) is None


@pytest.mark.slow
async def test_a_node_that_has_the_release_compiles_for_a_new_witness(tmp_path: Path) -> None:
    hosts = {name: Host(tmp_path / name) for name in ("wit", "ams")}
    plans = [HostPlan("wit", (), (ProvisionStep("install", release=True),), role=HostRole.WITNESS)]
    plans += [HostPlan("ams", (), (), role=HostRole.DATABASE)]
    await prepare_release_for_plans(plans, hosts, release_from_source(source()), print)
    assert [len(host.calls("cargo")) for host in hosts.values()] == [0, 1]


@pytest.mark.slow
async def test_a_link_in_place_of_a_result_is_not_followed(tmp_path: Path) -> None:
    host = Host(tmp_path / "ams")
    (host.cluster_dir / "bin/cp").write_text('#!/bin/sh\nshift $(($# - 1))\nln -s "$HERE"/made/* "$1"\n')
    (host.cluster_dir / "bin/cp").chmod(0o755)
    with pytest.raises(StepFailed, match="did not leave its results as plain files"):
        await prepare_all(release_from_source(source()), {"ams": host}, print)


@pytest.mark.slow
async def test_the_host_with_the_oldest_glibc_compiles_for_all(tmp_path: Path) -> None:
    hosts = {name: Host(tmp_path / name, debian=name) for name in ("13", "26.04", "24.04")}
    await prepare_all(release_from_source(source()), hosts, lambda _: None)
    assert [len(host.calls("cargo")) for host in hosts.values()] == [0, 0, 1]
