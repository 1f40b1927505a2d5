"""Words the error of a failed rollout: the cause, the step's output, what each machine is left with, and the remedy."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.config.derived.derived_values import describe_machines, login_of
from flightmode.errors import BuildFailed, FlightmodeError, MigrationFailed, ReleaseMisconfigured, ReleaseUnhealthy
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.operations.local.logins import format_ssh_arguments
from flightmode.parts.app.deploy.rules.next_step import (
    DeployFailure,
    DeployProgress,
    DeployStepKind,
    keeps_failed_release,
)
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.health_check import TIMED_OUT
from flightmode.parts.app.machines.state import AssetProblem
from flightmode.parts.app.migration.events import find_stop
from flightmode.parts.app.project.rules.build_failures import FailureExplanation, explain_build, explain_migration
from flightmode.parts.app.release.archive import list_paths
from flightmode.parts.app.release.builder import ReleaseBuilder
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding
from flightmode.parts.app.release.check.rules.named_variables import advise_on_named_variables
from flightmode.shell_template import sh

_SHOWN_LINES: Final = 20
_UNKNOWN_REVISION: Final = "Can't locate revision identified by"
_PART_OF_THE_BUILD: Final = (DeployStepKind.BUILD, DeployStepKind.COPY_STATIC_FILES)
_RUN_APPLICATION: Final = (
    DeployStepKind.BUILD,
    DeployStepKind.MIGRATE,
    DeployStepKind.SWITCH_ALL,
    DeployStepKind.SWITCH,
    DeployStepKind.CHECK_HEALTH,
    DeployStepKind.CHECK_WORKERS,
)
"""The steps whose output may be an error of the application."""


@dataclass(frozen=True, slots=True)
class FailureReport:
    """What is known when a rollout has ended after a failure."""

    machines: DeployMachines
    release: str
    failure: DeployFailure
    progress: DeployProgress
    builder: ReleaseBuilder | None
    """None if the rollout never needed the archive."""
    has_migrated: bool = False
    crash_findings: Sequence[ReleaseFinding] = ()
    """The findings of the release check that may explain a failed build, migration or start."""
    has_run_entrypoint: bool = False
    """Whether the release check has run the image's ENTRYPOINT."""
    incompatible: str = ""
    """The incompatible changes that the migration has committed."""

    def build_error(self) -> FlightmodeError:
        """Return the error with which the command ends."""
        release = self.release
        failure = self.failure
        if failure.kind is DeployStepKind.CHECK_RELEASE:
            state = "It was not migrated or started."
            if self.has_run_entrypoint:
                state = (
                    "It was not started. Its ENTRYPOINT has run, and a migration in that was not undone. If that used "
                    "Alembic, the running release can't restart until you have deployed one with the new revision."
                )
            return ReleaseMisconfigured(
                f"{release} was built, but would be broken or unsafe:\n{failure.problem.text}\n"
                f"{state} Commit changes of the code, and run `flightmode provision` after "
                "other changes (python_packages needs none). Then deploy again.\n"
                "To deploy it as it is, add --despite-findings."
            )
        if isinstance(failure.problem, AssetProblem):
            migration = " The migration has run, and was not undone." if self.has_migrated else ""
            states = " ".join(self._list_left_releases())
            return ReleaseMisconfigured(
                f"{release} has started on {failure.machine}, but its pages would be broken:\n{failure.problem.text}\n"
                f"It was stopped again. {states}{migration} Commit changes of the code, and run `flightmode provision` "
                "after other changes. Then deploy again.\n"
                "To deploy it as it is, add --despite-findings."
            )
        if failure.kind in _PART_OF_THE_BUILD:
            return self._quote_output(BuildFailed, f"{release} could not be built", self._explain_build())
        if failure.kind is DeployStepKind.MIGRATE and (stop := find_stop(failure.problem.text)):
            cause, remedy = stop
            lines = [f"the migration of {release} was stopped on {failure.machine}: {cause}.", remedy]
            return MigrationFailed("\n".join((*lines, *self._list_left_releases())), hint="flightmode explain FM823")
        if failure.kind is DeployStepKind.MIGRATE:
            paths = list_paths(self.builder.archive if self.builder else None)
            explanation = explain_migration(failure.problem.text, paths)
            return self._quote_output(MigrationFailed, f"the migration of {release} has failed", explanation)
        return self._quote_output(ReleaseUnhealthy, summarize_failure(self.machines.record, failure), None)

    def _explain_build(self) -> FailureExplanation | None:
        output = self.failure.problem.text
        return self.builder.explain_failed_build(output) if self.builder else explain_build(output)

    def _quote_output(
        self, error_class: type[FlightmodeError], headline: str, explanation: FailureExplanation | None
    ) -> FlightmodeError:
        """Return an error around the step's output.  With an explanation, the last lines of it are enough."""
        failure = self.failure
        output = failure.problem.text.splitlines()
        lines = [f"{headline} on {failure.machine}:"]
        if explanation:
            lines[0] += f" {explanation.cause}"
            output = output[-_SHOWN_LINES:]
        lines += [f"  | {line}" for line in output]
        lines += self._list_left_releases()
        if failure.kind is not DeployStepKind.MIGRATE and self.has_migrated:
            lines.append("The migration has run, and was not undone.")
        lines += self._advise_on_start_script()
        if self.builder:
            lines += self.builder.advise_on_failure(failure.problem.text)
        if explanation and explanation.remedy:
            lines.append(explanation.remedy)
        lines += self._advise_on_settings()
        if explanation is None:
            return error_class("\n".join(lines))
        hint = explanation.hint or suggest_log_command(self.machines, failure.machine)
        return error_class("\n".join(lines), hint=hint)

    def _advise_on_start_script(self) -> list[str]:
        """Explain what a migration in a start script can do to a switch."""
        if self.failure.kind is not DeployStepKind.SWITCH:
            return []
        if any(_UNKNOWN_REVISION in problem.text for problem in self.progress.problems.values()):
            return [
                "A start script runs Alembic, which does not know the revision that a newer release has given the "
                "database. Deploy that release again. To be able to go back, move the migration to app.migrate."
            ]
        first_line = self.failure.problem.text.partition("\n")[0]
        if first_line.startswith(TIMED_OUT) and not re.search(r" answers (?!502)", first_line):
            return [
                f"If a start script was migrating, that was cut off after {self.machines.config.app.start_s:g} s. "
                "Raise start_s in [app], or put the command into app.migrate, which has no time limit."
            ]
        return []

    def _advise_on_settings(self) -> list[str]:
        """Return the last lines of an error.  A warning of the check would be lost above the step's output."""
        if self.failure.kind not in _RUN_APPLICATION:
            return []
        findings = list(self.crash_findings)
        given_remedies = {line for finding in findings for line in finding.remedy}
        remedies = advise_on_named_variables(self.failure.problem.text, self.machines.config.app.environment)
        if further_remedies := tuple(line for line in remedies if line not in given_remedies):
            text = "The error names a variable of flightmode.toml. After a change there, run `flightmode provision`."
            findings.append(ReleaseFinding(text, further_remedies))
        items = [finding.format_as_item() for finding in findings]
        return ["Its settings may be the cause (`flightmode explain FM831`):", *items] if items else []

    def _list_left_releases(self) -> list[str]:
        """Return the lines that say which release each machine is left with."""
        progress = self.progress
        lines = [] if progress.switched or progress.taken_back else ["No machine was switched."]
        for machine in self.machines.present:
            ending = "."
            if machine.name in progress.taken_back and (problem := progress.problems.get(machine.name)):
                ending = f", but that fails too: {problem.text.splitlines()[0]}"
            lines.append(f"{machine.name} has {machine.current or 'no release'}{ending}")
        if keeps_failed_release(self.machines.record, self.machines.present, progress):
            lines.append("It was not taken back, because it serves pages, and the old release may not fit the schema.")
            lines.append("Deploy a fix. To go back anyway, run `flightmode rollback`.")
        elif self.incompatible:
            lines.append(f"A committed migration {self.incompatible}, so the old release may fail. Deploy a fix.")
        elif self.machines.record.may_be_incompatible:
            cause = "An interrupted migration may have committed an incompatible change"
            lines.append(f"{cause}, so the old release may fail. Deploy a fix.")
        return lines


def summarize_failure(record: DeployRecord, failure: DeployFailure) -> str:
    """Say in a few words why the machines go back."""
    if isinstance(failure.problem, AssetProblem):
        return f"{record.target} lacks files"
    if failure.kind is DeployStepKind.PAUSE:
        return "the workers could not be paused"
    if failure.kind is not DeployStepKind.COMPARE_ERRORS:
        return f"{record.target} is not healthy"
    return f"{record.target} {'does no better' if record.is_rollback else 'fails'} for customers"


def suggest_log_command(machines: DeployMachines, name: str) -> str:
    """Return the command that prints the whole output of a machine's last step."""
    config = machines.config
    machine_settings = describe_machines(config)
    login = format_ssh_arguments(machine_settings[name]["host"], machine_settings, dict(config.provision), Path())
    sudo = [] if login_of(config, name).user == "root" else ["sudo"]
    return sh(t"ssh {login:raw} {[*sudo, 'cat', machines.instance.log_file]}")
