"""Sorts the findings of the release check: a new, definite fault stops the deploy, and all else is a warning."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.state import AssetProblem, Problem
from flightmode.parts.app.release.check.check_release import parse_asset_finding, read_running_faults
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding, has_new_fault


@dataclass(slots=True)
class FindingsGate:
    """The findings of one rollout."""

    machines: DeployMachines
    may_stop: bool
    """False with --despite-findings, and while the deploy brings a lost site back."""
    warnings: list[str] = field(default_factory=list)
    """The findings that have not stopped the deploy."""
    _running_faults: frozenset[str] = frozenset()
    """The definite faults of the release that is replaced.  Customers live with these, so they stop nothing."""
    has_run_entrypoint: bool = False

    async def admit_entrypoint(self, findings: Sequence[ReleaseFinding]) -> bool:
        """Return whether the image's ENTRYPOINT may run for the check.  It may migrate, so a refusal comes first."""
        await self._read_running_faults(findings)
        self.has_run_entrypoint = not any(map(self._stops_deploy, findings))
        return self.has_run_entrypoint

    async def judge_settings(self, findings: Sequence[ReleaseFinding]) -> Problem | None:
        """Return the findings that stop the deploy, and warn of the others.  Call it before the migration."""
        await self._read_running_faults(findings)
        stopping = []
        for finding in findings:
            if self._stops_deploy(finding):
                stopping.append(finding.format_as_item())
            else:
                self._warn(finding)
        return Problem("\n".join(stopping)) if stopping else None

    def judge_assets(self, health_check_output: str) -> AssetProblem | None:
        """Do the same for the stylesheets and scripts that a health check has found unserved."""
        finding = parse_asset_finding(self.machines.config, health_check_output)
        if finding is None:
            return None
        if self._stops_deploy(finding):
            return AssetProblem(str(finding))
        if finding.text not in self.warnings:
            self._warn(finding)
        return None

    async def _read_running_faults(self, findings: Sequence[ReleaseFinding]) -> None:
        if self.may_stop:
            new_findings = [finding for finding in findings if self._stops_deploy(finding)]
            self._running_faults |= await read_running_faults(self.machines, new_findings)

    def _stops_deploy(self, finding: ReleaseFinding) -> bool:
        return self.may_stop and has_new_fault(finding, self._running_faults)

    def _warn(self, finding: ReleaseFinding) -> None:
        self.machines.report(Caution(f"warning: {finding}"))
        self.warnings.append(finding.text)
