"""A directory tree that stands for a machine with workers, for the tests of the proxy's report and of leases."""

import subprocess
from pathlib import Path

from flightmode.config import parse_config
from flightmode.model.app import app_paths, app_report
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.parts.app.workers.local_app_state import AppWatcher
from flightmode.parts.app.workers.provision.monitoring import WORKER_SCRIPT
from tests.unit.provision.plan_setup import TEXT

APP = '\n[app]\ncommand = "web"\nrun_once = ["beat"]\nworkers = { mail = "m", beat = "b" }\n'


class FakeRoot:
    """A machine with the workers `beat` and `mail`.  Only its processes are made up."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.watcher = AppWatcher(root)
        for unit, text in render_app_units(parse_config(TEXT + APP)).items():
            self.write(f"/etc/systemd/system/{unit}", text)
        for pid, name in ((1, "init"), (10, "worker-beat"), (11, "worker-mail")):
            self.write(f"/proc/{pid}/cgroup", f"0::/system.slice/flightmode-{name}.service\n")
            self.write(f"/proc/{pid}/stat", f"{pid} (a b) S" + " 0" * 30)
            self.write(f"/run/{app_report.RUNTIME}/flightmode-{name}/other", "")
        self.write("/proc/uptime", Path("/proc/uptime").read_text())
        self.write(app_paths.RUN, '#!/bin/sh\nexec sh -c "$2"').chmod(0o755)
        self.write("/notify", f'#!/bin/sh\necho "$2" >> {root}/notified').chmod(0o755)
        self.write(app_paths.RECORD, "").with_name("current").symlink_to(f"{app_paths.RELEASES}/abc-1234")
        script = WORKER_SCRIPT.replace("/usr/bin/systemd-notify", f"{root}/notify")
        script = script.replace(app_report.LEASES, str(root)).replace(app_paths.RUN, f"{root}{app_paths.RUN}")
        self.write("/worker", script.replace("sleep 2", "sleep 0.02"))

    def write(self, path: str, text: str) -> Path:
        target = self.root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text)
        return target

    def start(self, name: str, *words: str, **variables: str) -> subprocess.Popen[bytes]:
        runtime_dir = f"{self.root}/run/{app_report.RUNTIME}/flightmode-worker-{name}"
        argv = ["/bin/sh", f"{self.root}/worker", *words]
        return subprocess.Popen(argv, env={"RUNTIME_DIRECTORY": runtime_dir} | variables, start_new_session=True)

    def read_states(self) -> list[str]:
        report = self.watcher.read_report()
        assert report is not None
        assert (report.release, report.problem) == ("abc-1234", "")
        return [worker.state for worker in report.workers]
