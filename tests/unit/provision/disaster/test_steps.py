"""The steps that keep the copy silent, and those that delete it."""

import asyncio
import io
import shlex
import subprocess
import tarfile
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse_config
from flightmode.config.backup import Backup, BackupStorage, BackupStorageKind
from flightmode.errors import ArchiveError, ClusterUnclear, StepFailed
from flightmode.model.hosts.config_referenced_file import FileReader, NamedFile
from flightmode.parts.drills.disaster.provision_steps import (
    RESTORE,
    ROOM,
    add_drill_steps,
    plan_copy_removal,
    render_firewall_rules,
)
from flightmode.provision.apply import _run_step
from flightmode.provision.commands.symlink_safe_commands import render_in_data_parent
from flightmode.provision.desired.desired_state import FENCE, HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint
from flightmode.provision.step import HostPlan, ProvisionStep
from tests.unit.provision.disaster.production import COPY, HOSTS, PRODUCTION

USUAL = (ProvisionStep("install"), ProvisionStep("enable at boot"), ProvisionStep(f"start {FENCE}", starts=FENCE))
PLANS = add_drill_steps(
    PRODUCTION,
    COPY,
    {"backup-key": "sesame"},
    BackupStartPoint(None, "main--20261221T140307Z"),
    [HostPlan(name, (), USUAL) for name in COPY.nodes],
)
(STEP,) = (step for plan in PLANS for step in plan.steps if step.title == RESTORE)


def packed(name: str, step: ProvisionStep = STEP) -> str:
    with tarfile.open(fileobj=io.BytesIO(step.stdin)) as archive:
        assert archive.getmember(name).mode == 0o600
        file = archive.extractfile(name)
        assert file is not None
        return file.read().decode()


def allowed_by(text: str) -> list[str]:
    mine = [each.partition('"postgres" ')[2] for each in text.splitlines() if "skuid" in each]
    assert mine[-1] == "reject"
    return [each.removesuffix(" accept") for each in mine if each.endswith(" accept")]


def test_the_restore_reaches_and_trusts_the_second_storage() -> None:
    second = BackupStorage(kind=BackupStorageKind.S3, bucket="two", endpoint="s3.example:9000", ca_file=Path("/ca.pem"))
    production = PRODUCTION.model_copy(update={"backup": PRODUCTION.backup.model_copy(update={"second": second})})
    file = NamedFile(("backup", "second", "ca_file"), "/ca.pem", FileReader.BACKUPS, "", b"PEM")
    plans = add_drill_steps(production, COPY, {}, BackupStartPoint(None), [HostPlan("spare1", (), USUAL)], None, file)
    (step,) = (each for each in plans[0].steps if each.title == RESTORE)
    copied = parse_config(packed("flightmode.toml", step)).backup.second
    assert copied is not None
    assert copied.ca_file is not None
    assert packed(str(copied.ca_file.relative_to(ROOM)), step) == "PEM\n"
    assert "9000 }" in packed("rules.nft", step)


def test_the_restore_trusts_the_ca_file_of_the_operator_and_of_the_spare() -> None:
    backup = PRODUCTION.backup.model_copy(update={"ca_file": Path("/srv/ca.pem")})
    production = PRODUCTION.model_copy(update={"backup": backup})
    file = NamedFile(("backup", "ca_file"), "/srv/ca.pem", FileReader.BACKUPS, "", b"PEM")
    plans = add_drill_steps(production, COPY, {}, BackupStartPoint(None), [HostPlan("spare1", (), USUAL)], file)
    (step,) = (each for each in plans[0].steps if each.title == RESTORE)
    path = parse_config(packed("flightmode.toml", step)).backup.ca_file
    assert path is not None
    assert packed(str(path.relative_to(ROOM)), step) == "PEM\n"
    assert f"cat /srv/ca.pem >> {path}" in packed("restore.sh", step)


def test_postgres_starts_behind_the_firewall_on_each_node_and_after_the_restore() -> None:
    first, second, witness = PLANS
    for plan in (first, second):
        assert plan.steps[0].stdin.decode() == render_firewall_rules(COPY)
        assert f"{FENCE}.d/drill.conf" in plan.steps[0].command
        assert "ExecStartPre=+/usr/sbin/nft -f /etc/flightmode/drill.nft" in plan.steps[0].command
    assert first.step_titles[-3:] == ["install pgbackrest", RESTORE, f"start {FENCE}"]
    assert witness.steps == USUAL


def test_postgres_may_call_only_the_copy_and_during_the_restore_the_storage() -> None:
    own = ["ct direction reply", 'oifname "lo"', *(f"ip daddr {each}" for each in HOSTS)]
    assert allowed_by(render_firewall_rules(COPY)) == own
    assert allowed_by(packed("rules.nft")) == [*own, "udp dport 53", "tcp dport { 53, 9000 }"]
    assert allowed_by(render_firewall_rules(COPY, Backup(kind=BackupStorageKind.DIRECTORY))) == own
    assert "{ 53, 443 }" in render_firewall_rules(COPY, Backup(kind=BackupStorageKind.S3, endpoint="s3.example"))
    assert "{ 53, 23 }" in render_firewall_rules(COPY, Backup(kind=BackupStorageKind.SFTP, port=23))


def test_the_key_is_in_no_command_and_goes_when_the_restore_ends() -> None:
    steps = [step for plan in PLANS for step in plan.steps]
    assert [each for each in steps if b"sesame" in each.stdin] == [STEP]
    assert not any("sesame" in each.command for each in steps)
    assert packed("secrets/backup-key") == "sesame\n"
    assert "RuntimeDirectory=flightmode-drill\n" in STEP.command
    assert "tar -xmf - -C /run/flightmode-drill\n" in STEP.command
    assert "ExecStopPost=/usr/sbin/nft -f /etc/flightmode/drill.nft\n" in STEP.command


def test_the_end_of_the_restore_keeps_its_error_message() -> None:
    """systemd opens the file again for ExecStopPost."""
    assert "StandardError=append:" in STEP.command


def test_the_restore_overrides_what_production_has_set_with_alter_system() -> None:
    before, _, after = packed("restore.sh").partition("restore --as-database")
    assert "FLIGHTMODE_CONFIG=/run/flightmode-drill/flightmode.toml" in before
    assert "--backups-of main--20261221T140307Z" in after
    assert all(each in after for each in ("archive_mode = ", "max_worker_processes = "))
    *who, append = shlex.split(after.partition("(cd / && ")[2].rstrip(")\n"))
    assert who[:3] == ["setpriv", "--reuid", "postgres"]
    assert ">> '/srv/pg data/spare1/postgresql.auto.conf'" in append
    subprocess.run(["sh", "-n"], input=packed("restore.sh") + STEP.command, text=True, check=True)


def test_the_removal_stops_everything_then_deletes_the_data_and_the_mark_last() -> None:
    plan = plan_copy_removal(build_desired_host(COPY, "spare1", HostBundle({})))
    place = plan.step_titles.index("delete the data")
    assert {"stop the restore", "stop everything"} <= set(plan.step_titles[:place])
    remove = 'rm -rf --one-file-system "$data" "$data".*'
    assert render_in_data_parent("/srv/pg data/spare1", "postgres", remove) in plan.steps[place].command
    assert [each for each in plan.steps if " /etc/flightmode " in each.command] == [plan.steps[-1]]


def test_a_witness_has_no_data_directory_to_delete() -> None:
    plan = plan_copy_removal(build_desired_host(COPY, "spare3", HostBundle({})))
    assert plan.steps[plan.step_titles.index("delete the data")].command.endswith("restore.service")


@pytest.mark.parametrize(
    ("status", "case"), [(ClusterUnclear.exit_status, ""), (ArchiveError.exit_status, "restore"), (0, "restore")]
)
async def test_an_unclear_choice_of_backups_is_no_failure_of_the_data(status: int, case: str) -> None:
    programs = f'set -e; journalctl() {{ :; }}; systemctl() {{ [ "$1" = show ] && echo {status}; }}\n'
    script = programs + STEP.command[STEP.command.index("systemctl start") :]
    shell = await asyncio.create_subprocess_shell(script)
    remote = Mock(run=AsyncMock(return_value=Mock(status=await shell.wait(), err="why")))
    with pytest.raises(StepFailed) as failed:
        await _run_step(HostPlan("spare1", (), ()), STEP, remote, Mock(), print)
    assert failed.value.case == case
