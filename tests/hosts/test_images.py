"""Images run on hosts, beside releases that are built from source.

In each test, a step starts from the state that the previous step left.  The image has only BusyBox.
"""

import json
import os
import shutil
import socket
import subprocess
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace

import pytest
import tomlkit

from flightmode.errors import ReleaseMisconfigured
from flightmode.model.app.app_paths import HOME, PRODUCTION, STAGING
from flightmode.model.app.app_report import LAYERS_RESULT, LAYERS_TIMER, LAYERS_UNIT
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.parts.app.machines.image_access import list_drop_ins, prepare_for_image
from flightmode.pki import write_private
from hosts.prebuilt import copy_new_release, reuse_old_release
from tests.hosts.all_is_lost_setup import STORAGE, backs_up, knows_storage
from tests.hosts.machines import Founder, Ran, founder, missing
from tests.hosts.release_lab import APPS, DOMAIN, PATIENCE_S, ReleaseLab
from tests.hosts.released import environment_of
from tests.hosts.shop_lab import make_wheels_layer
from tests.image_tools import Registry, isolate_podman, run_registry
from tests.images import BUSYBOX, Entry, Files, SampleImage, list_busybox_files
from tests.integration.object_storage import ObjectStorage
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.long,
    pytest.mark.timeout(2400),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

WITHOUT_PODMAN = "ce759504"
"""The last release that unpacks images itself."""
SETTINGS = {
    "databases": {"app": {}},
    "app": {
        "command": "sh serve.sh",
        "build": "cp about built.txt; cp about static/built.css",
        "migrate": "sh note.sh migration",
        "static": {"/static/": "static"},
        "workers": {"mail": "sh note.sh mail stay", "beat": "sh note.sh beat stay"},
        "run_once": ["beat"],
        "staging": {"domain": "staging.example.test", "machine": "fra", "workers": ["mail"], "jobs": ["tick"]},
    },
    "jobs": {"tick": {"schedule": "* * * * *", "command": "sh note.sh job"}},
}
NOTE = f"""set -e; umask 0; log={HOME}/$1.log; [ -w {HOME} ] || log={STAGING.home}/$1.log
cat about >> $log; echo >> $log; [ -z "$2" ] || exec sleep 100000"""
START_SCRIPT = f"""set -e
[ ! -e /srv/state ]
mkdir /srv/state
chown shop:shop /srv/state
trap 'echo "$(cat about)" >> {HOME}/stopsignal.log; exit' USR1
su shop -c 'id -u > /srv/state/about; exec httpd -f -p 9090 -h /srv/state' &
su shop -c 'exec httpd -f -p $PORT' &
wait
"""
"""As in many public images, it writes files, calls chown, and starts children as the image's own user."""
BASE = {
    **list_busybox_files(),
    "opt/large": os.urandom(40 * 2**20),
    "bin/su": Entry(BUSYBOX.read_bytes(), mode=0o4755),
    "disk": Entry(kind=tarfile.BLKTYPE),
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nshop:x:1234:1234::/home/shop:/bin/sh\n",
    "etc/group": "root:x:0:\nshop:x:1234:\n",
}


def list_site_files(name: str, serve: str) -> dict[str, str]:
    pages = dict.fromkeys(("index.html", "products", "about", "pay", "health", f"static/{name}.css"), name)
    return {**pages, "note.sh": NOTE, "serve.sh": serve}


def make_image(
    name: str, serve: str = "httpd -p 9090; exec httpd -f -p $PORT", more: Files | None = None, **config: object
) -> SampleImage:
    site = {f"srv/shop/{path}": text for path, text in list_site_files(name, serve).items()}
    site["srv/shop/note.sh"] = f'set -e; echo "{name} logs $1" > /dev/stderr; {NOTE}'
    layers = [BASE, {**site, **(more or {})}]
    return SampleImage(layers, {"WorkingDir": "/srv/shop", "User": "1234", **config}, compression="zstd")


@dataclass
class ImageLab:
    site: ReleaseLab
    registry: Registry
    provisioner: Founder

    @property
    def me(self) -> Founder:
        return self.site.me

    def deploy(self, *images: SampleImage, options: tuple[str, ...] = ()) -> Ran:
        reference = self.registry.push("shop:live", *images)
        return self.me.types("deploy", "--image", reference, *options, "--config", str(self.me.toml))

    def list_served(self) -> set[str]:
        return {self.site.visit(machine, "/about", 1).release for machine in APPS}

    def read_notes(self, name: str, home: str = HOME) -> set[str]:
        files = (self.me.hosts.machines[machine].root / home[1:] / f"{name}.log" for machine in APPS)
        return {line for file in files if file.exists() for line in file.read_text().split()}

    def run(self, script: str) -> Ran:
        return self.me.types("run", "--config", str(self.me.toml), "--", "sh", "-c", script)


@contextmanager
def open_lab(released: str = "") -> Iterator[ImageLab]:
    """Provision the hosts with a released commit, or else with the checkout.  The lab's operator has the checkout."""
    with founder(release=not released) as operator, ObjectStorage(operator.hosts.entrance, STORAGE) as storage:
        scratch = operator.hosts.scratch_dir
        (scratch / "registry").mkdir()
        with run_registry(scratch / "registry") as registry:
            variables = {**registry.log_in(scratch / "home"), **isolate_podman(scratch / "podman")}
            variables["XDG_CACHE_HOME"] = str(scratch / "cache")
            me = replace(operator, environment={**operator.environment, **variables})
            site = ReleaseLab(me)
            for name in APPS:
                shutil.copytree(make_wheels_layer(), me.hosts.machines[name].root, dirs_exist_ok=True)
            then = replace(me, environment={**environment_of(released), **variables}) if released else me
            then.begins()
            knows_storage(me, storage)
            backs_up(me, storage)
            entry = {"domains": [DOMAIN], "machines": list(APPS), "certificate": "own", "health_path": "/health"}
            me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps({'entry': entry, **SETTINGS})}")
            pair = site.seller.issue_peer("shop", (DOMAIN, "staging.example.test"))
            write_private(me.home / "secrets" / "entry-certificate", pair.certificate + pair.key)
            write_private(me.home / "secrets" / "entry-ca", site.seller.pem)
            with reuse_old_release(me.hosts, released) if released else nullcontext():
                then.does("provision")
            yield ImageLab(site, registry, then)


def deploy_from_source(lab: ImageLab) -> None:
    files = list_site_files("source", "exec python -m http.server --bind 127.0.0.1 $PORT")
    commit(lab.site.project, {"requirements.txt": "", **files})
    lab.me.does("deploy", str(lab.site.project))


def an_image_follows_the_source_release(lab: ImageLab) -> None:
    began_s = time.monotonic()
    ran = lab.deploy(replace(make_image("wrong"), architecture="s390x"), make_image("one"))
    assert ran.status == 0
    assert "the image has no Python" in ran.out
    assert lab.list_served() == {"one"}
    assert lab.site.visit("web", "/static/one.css", 1).release == "one"
    assert lab.me.hosts.ssh("web", f"cat {PRODUCTION.root}/{STATIC}/{SERVED}/static/built.css") == "one"
    assert lab.site.list_failures(began_s) == []
    for name in ("migration", "mail", "beat", "job"):
        until_blocking(lambda name=name: "one" in lab.read_notes(name), f"{name} has run in the image", PATIENCE_S)
    assert "one logs mail" in lab.me.does("logs", "--worker", "mail").out


def the_image_keeps_the_sandbox(lab: ImageLab) -> None:
    assert lab.run("cat about; exit 7").status == 7
    assert "1234 /home/shop" in lab.run("echo $(id -u) $HOME").out
    refused = (
        "touch /srv/shop/x",
        "su root -c true",
        "test -b /disk",
        "unshare -U true",
        "grep systemd /proc/1/comm",
        "ls /opt/flightmode",
    )
    ran = lab.run("".join(f"if {attempt}; then echo GOT {attempt}; fi; " for attempt in refused) + f"touch {HOME}/x")
    assert (ran.status, "GOT" in ran.out) == (0, False)
    assert lab.run("nc 127.0.0.1 6432 -e true").status == 0
    assert lab.run("nc 127.0.0.1 9090 -e true").status == 0
    # The image listens on all addresses.
    for port in (8000, 9090):
        with pytest.raises((TimeoutError, ConnectionRefusedError)):
            socket.create_connection((lab.me.hosts.machines["web"].address, port), timeout=2).close()


def only_the_changed_layer_travels(lab: ImageLab) -> None:
    ran = lab.deploy(make_image("two", more={"prepare.sh": 'exec "$@"'}, Entrypoint=["sh", "/prepare.sh"]))
    assert "uploading 1 of 2 layers, with 0.0 MB" in ran.out
    assert lab.list_served() == {"two"}
    print(lab.me.hosts.ssh("web", f"du -sm {PRODUCTION.image_store_dir} {PRODUCTION.chunks_dir}"))


def a_start_script_runs_as_written(lab: ImageLab) -> None:
    assert lab.deploy(make_image("script", START_SCRIPT, User="", StopSignal="SIGUSR1")).status == 0
    assert lab.list_served() == {"script"}
    assert lab.run("wget -qO- 127.0.0.1:9090/about | grep -x 1234").status == 0
    hosts = lab.me.hosts
    servers = hosts.ssh("web", "ps -C httpd -o uid:10=,unit:40=").splitlines()
    assert {tuple(line.split()) for line in servers} == {
        (str(PRODUCTION.container_id_base + 1234), PRODUCTION.web_unit)
    }
    with pytest.raises((TimeoutError, ConnectionRefusedError)):
        socket.create_connection((hosts.machines["web"].address, 9090), timeout=2).close()
    # The script fails if it finds the files of its last start.
    hosts.ssh("web", f"systemctl restart {PRODUCTION.web_unit}")
    assert "script" in lab.read_notes("stopsignal")
    until_blocking(lambda: "httpd" in hosts.ssh("web", "ps -e -o comm="), "the script has started again", PATIENCE_S)
    ran = lab.run("fallocate -l 5000000000 /large")
    assert (ran.status != 0, "No space left" in ran.out) == (True, True)
    lab.me.does("rollback")


def unfit_images_reach_no_customer(lab: ImageLab) -> None:
    began_s = time.monotonic()
    ran = lab.deploy(make_image("forgetful", Volumes={"/data": {}}))
    assert (ran.status, "VOLUME '/data'" in ran.out) == (ReleaseMisconfigured.exit_status, True)
    ran = lab.deploy(make_image("unfit", "httpd -f -p 81"))
    assert (ran.status != 0, "Permission denied" in ran.out) == (True, True)
    swallows_workers = {"prepare.sh": 'case $RUNTIME_DIRECTORY in *worker*) exec sleep 1000 ;; esac; exec "$@"'}
    ran = lab.deploy(make_image("unfit", more=swallows_workers, Entrypoint=["sh", "/prepare.sh"]))
    assert (ran.status != 0, "ENTRYPOINT has not started" in ran.out) == (True, True)
    assert lab.list_served() == {"two"}
    assert lab.site.list_failures(began_s) == []


def staging_runs_an_image(lab: ImageLab) -> None:
    psql = "runuser -u postgres -- psql -h /run/flightmode/postgres -d app -qc"
    lab.me.hosts.ssh(lab.me.primary, f"{psql} 'SET ROLE app; CREATE TABLE people AS SELECT 1 AS name'")
    (lab.me.home / "scrub.sql").write_text("UPDATE people SET name = 0;\n")
    lab.me.does("backup", "now")
    lab.me.does("staging", "up", "--on", "fra", "--scrub", str(lab.me.home / "scrub.sql"), "--database", "app")
    # Production has this port on the same machine.
    assert lab.deploy(make_image("staged", "exec httpd -f -p 8000"), options=("--staging",)).status == 0
    for name in ("migration", "mail", "job"):
        until_blocking(lambda name=name: lab.read_notes(name, STAGING.home) == {"staged"}, name, PATIENCE_S)
    assert lab.list_served() == {"two"}


def files_in_a_layer_are_named(lab: ImageLab) -> None:
    """The web server has run for longer than `app.start_s`.  The next step's rollback discards the file."""
    hosts = lab.me.hosts
    hosts.ssh("web", f"systemctl is-active {LAYERS_TIMER} && mountpoint {PRODUCTION.containers_dir}/layers-spare")
    scan = f"systemctl start {LAYERS_UNIT} && cat {LAYERS_RESULT}"
    assert json.loads(hosts.ssh("web", scan))["files"] == []
    pid = f"$(systemctl show --value --property=MainPID {PRODUCTION.web_unit})"
    enter = f"cd {PRODUCTION.containers_dir}/layers*/{pid}.*/overlay/*/diff"
    hosts.until_true("web", f"{enter} && mkdir -p media && echo 1 > media/a.jpg && {scan} | grep /media", within_s=90)
    lab.me.until(lambda status: "FM886" in {each["code"] for each in status["findings"]}, "FM886", 60)


def nothing_needs_the_registry_again(lab: ImageLab) -> None:
    shutil.rmtree(lab.registry.directory / "data")
    lab.me.hosts.ssh("ams", "rm -rf /var/lib/flightmode/release-archives")
    lab.me.hosts.ssh("fra", "rm -rf /var/lib/flightmode/release-archives")
    assert "/media" in lab.me.does("rollback").out
    assert lab.list_served() == {"one"}
    erase = f"cd {PRODUCTION.root} && rm -r current built images chunks archives releases/*"
    lab.me.hosts.ssh("web", f"systemctl stop {PRODUCTION.web_unit}; {erase}")
    releases = lab.me.hosts.machines["web"].root / PRODUCTION.releases_dir[1:]
    until_blocking(lambda: [*releases.glob("*/shell")], "the emptied machine has the image", PATIENCE_S)
    until_blocking(lambda: lab.site.read_record().order is None, "the catch-up has ended", PATIENCE_S)
    assert lab.site.read_record().outcomes[-1].result.restarted == ("web",)
    lab.me.does("rollback")
    assert lab.list_served() == {"source"}
    shown = lab.me.hosts.ssh("web", f"systemctl show --property=RestrictNamespaces {PRODUCTION.web_unit}")
    assert shown.strip() == "RestrictNamespaces=yes"
    lab.me.hosts.ssh("web", f"! systemctl is-active {LAYERS_TIMER}")
    # As after a crash in the middle of that switch.
    prepare = prepare_for_image(PRODUCTION, "gone")
    lab.me.hosts.ssh("web", f"set -e\n{prepare}\nsystemctl restart {PRODUCTION.web_unit}")
    lab.me.hosts.ssh("web", f"test ! -e {list_drop_ins(PRODUCTION)[0]}")
    until_blocking(lab.list_served, "the source release serves again", PATIENCE_S, equals={"source"})


def a_dockerfile_without_a_shell_is_built_and_deployed_by_ci(lab: ImageLab) -> None:
    assert lab.deploy(make_image("three", Cmd=["sh", "serve.sh"])).status == 0
    settings = tomlkit.parse(lab.me.toml.read_text())
    del settings["jobs"]
    settings["app"] = {"command": "{cmd}", "image": {"dockerfile": "Dockerfile", "port": 80}}
    dockerfile = (
        'FROM scratch\nCOPY httpd /\nCOPY . /site\nWORKDIR /site\nUSER 1234\nCMD ["/httpd", "-f", "-p", "80"]\n'
    )
    shutil.copy(BUSYBOX, lab.site.project / "httpd")
    commit(lab.site.project, {"Dockerfile": dockerfile, **list_site_files("built", "")})
    lab.me.toml.write_text(tomlkit.dumps(settings))
    lab.me.does("provision")
    argv = [*lab.me.program, "ci", "add", "github", "--config", str(lab.me.toml)]
    secret = subprocess.check_output(argv, text=True, env=lab.me.environment)
    in_ci = {**lab.me.environment, "FLIGHTMODE_DEPLOY_SECRET": secret}
    with lab.site.customers():
        began_s = time.monotonic()
        assert lab.me.types("deploy", str(lab.site.project), environment=in_ci).status == 0
        assert lab.list_served() == {"built"}
        # Each release keeps its own port.
        lab.me.does("rollback")
        assert lab.list_served() == {"three"}
        assert lab.site.list_failures(began_s) == []


def test_images_run_beside_source_releases() -> None:
    with open_lab() as lab:
        deploy_from_source(lab)
        with lab.site.customers():
            an_image_follows_the_source_release(lab)
            the_image_keeps_the_sandbox(lab)
            only_the_changed_layer_travels(lab)
            unfit_images_reach_no_customer(lab)
        a_start_script_runs_as_written(lab)
        staging_runs_an_image(lab)
        files_in_a_layer_are_named(lab)
        nothing_needs_the_registry_again(lab)
        a_dockerfile_without_a_shell_is_built_and_deployed_by_ci(lab)


def test_an_image_of_the_release_without_podman_survives_the_upgrade() -> None:
    with open_lab(WITHOUT_PODMAN) as lab:
        lab.provisioner.does("deploy", "--image", lab.registry.push("shop:live", make_image("one")))
        copy_new_release(lab.me.hosts)
        with lab.site.customers():
            began_s = time.monotonic()
            lab.me.does("upgrade", within_s=1500.0)
            assert lab.site.list_failures(began_s) == []
        lab.me.hosts.ssh("web", f"rm -f {HOME}/job.log; systemctl restart {PRODUCTION.web_unit}")
        lab.me.hosts.ssh("fra", f"rm -f {HOME}/job.log")
        until_blocking(lab.list_served, "the restarted image serves", PATIENCE_S, equals={"one"})
        until_blocking(lambda: lab.read_notes("job"), "a job has run in the image", PATIENCE_S, equals={"one"})
        assert lab.deploy(make_image("two")).status == 0
        assert lab.list_served() == {"two"}
        assert "1234 /home/shop" in lab.run("echo $(id -u) $HOME").out
        lab.me.does("rollback")
        assert lab.list_served() == {"one"}
        assert lab.run("cat about; exit 7").status == 7
