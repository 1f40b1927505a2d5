"""The golden files: plans and generated files, stored as text in `golden/CASE/…`.

Their diff shows every change of what a host gets.  `./dev golden` writes them again.
"""

import difflib
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from flightmode.config import Config, parse_config
from flightmode.config.schema import NodeSettings
from flightmode.config.text.edit import replace_node
from flightmode.model.cluster.member import NodeKind
from flightmode.parts.app.deploy.provision.removal import plan_app_removal
from flightmode.parts.entry.provision.plan import plan_entry_removal
from flightmode.provision.desired.desired_state import ETC, DesiredFile, DesiredHost, HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import DebianCluster, HostFacts, UnitState
from flightmode.provision.plan import HostPlan, ProvisionStep, plan_host_steps, summarize_plans
from flightmode.provision.rollout.host_restart_order import order_nodes, split_off_restarts
from flightmode.provision.rollout.reconcile_etcd_members import build_join_drop_in
from flightmode.provision.uninstall import plan_uninstall
from flightmode.store.etcd_members import EtcdMember
from tests.unit.provision.plan_setup import BARE, NOW_S, RELEASE, TEXT, done

HOME = Path(__file__).parent / "golden"
ENTRY = 'domains = ["shop.example.org"]\nacme_directory = "https://127.0.0.1:14000/dir"\n'
APP = """[app]
command = "gunicorn shop.wsgi --bind 127.0.0.1:$PORT"
packages = ["libmagic1"]
workers.mail = 'python manage.py mail --format "%d \\ $HOME"'
"""
Texts = Mapping[str, str]
"""Path below `golden/CASE/` -> content."""


def bundle(text: str, certificate: str = "first") -> HostBundle:
    files = {
        "flightmode.toml": text,
        "tls/ca.crt": "authority",
        "tls/node.crt": f"certificate, {certificate}",
        "tls/node.key": f"key, {certificate}",
        "secrets/app": "secret",
    }
    names = (f"{stem}.{end}" for stem in ("server", "client") for end in ("crt", "key"))
    parts = {name: f"{name}, {certificate}".encode() for name in names}
    return HostBundle({path: content.encode() for path, content in files.items()}, parts=parts)


def hosts(text: str, certificate: str = "first") -> tuple[Config, dict[str, DesiredHost]]:
    """Parse this flightmode.toml, and return it with the desired state of each host."""
    config = parse_config(text, name="it")
    names = [*config.nodes, *config.provision.apps]
    return config, {name: build_desired_host(config, name, bundle(text, certificate)) for name in names}


def planned(config: Config, want: Mapping[str, DesiredHost], facts: Mapping[str, HostFacts]) -> list[HostPlan]:
    return [plan_host_steps(config, host, facts[name], RELEASE, NOW_S) for name, host in want.items()]


# ------------------------------------------------------------------------------ as texts


def told(config: Config, plans: Sequence[HostPlan], primary: str | None) -> str:
    """Render the plans: their summary, the order of the restarts, and every command."""
    restarts = {each.name for each in plans if split_off_restarts(each)[1].steps}
    turns = [n for n in (*order_nodes(config, primary), *config.provision.apps) if n in restarts]
    head = [
        *(summarize_plans(list(plans)) or ["nothing to do"]),
        f"in turn: {', '.join(turns) or 'none'}",
    ]
    return "\n".join([*head, "", *(line for each in plans for line in _host(each))])


def _host(each: HostPlan) -> list[str]:
    lines = [f"== {each.name}: {len(each.steps)} steps"]
    for number, step in enumerate(each.steps, start=1):
        marks = [name for name in ("in_turn", "meets", "last", "tells") if getattr(step, name)]
        mark = f"  [{', '.join(marks)}]" if marks else ""
        lines.append(f"{number:3}. {step.title}{mark}")
        lines += [f"       {line}".rstrip() for line in _command(step).splitlines()]
    return [*lines, ""]


def _command(step: ProvisionStep) -> str:
    if step.files:
        return "\n".join(dict.fromkeys(map(_rights, step.files)))
    return "unpack the wheels" if step.release else step.command


def _rights(file: DesiredFile) -> str:
    restarts = ", ".join(file.restarts) or "nobody"
    return f"{file.owned.mode:04o} {file.owned.owner}, read again by: {restarts}"


def written(want: DesiredHost) -> Texts:
    """Return the host's generated files, without those copied from the operator's directory."""
    made = [file for file in (*want.files, *want.app_files) if not _is_brought(file)]
    return {f"{want.name}{file.path}": file.content.decode() for file in made}


def _is_brought(file: DesiredFile) -> bool:
    brought = ("flightmode.toml", "tls/", "etcd-tls/", "secrets/", "entry/")
    return file.path.startswith(tuple(f"{ETC}/{path}" for path in brought))


# ------------------------------------------------------------------------------ the cases


def bare() -> Texts:
    """Three bare nodes and an application's host: the full plan, and each generated file."""
    config, want = hosts(TEXT)
    plans = planned(config, want, dict.fromkeys(want, BARE))
    files = {path: text for host in want.values() for path, text in written(host).items()}
    return {"plan.txt": told(config, plans, None), **files}


def adoption() -> Texts:
    """Debian's PostgreSQL on ams is adopted: the plan, and the script that can roll it back."""
    config, want = hosts(f'{TEXT}\n[postgres]\ndata_dir = "/var/lib/postgresql/15/main"\n')
    old = DebianCluster("15", "main", "auto", True, "/var/lib/postgresql/15/main")
    facts = {name: done(host) for name, host in want.items()}
    ams, bare = want["ams"], dict.fromkeys(want["ams"].units, UnitState("", "inactive"))
    facts["ams"] = replace(facts["ams"], units=bare, clusters=(old,), has_data=True, serves=None)
    plans = planned(config, want, facts)
    (script,) = (step.stdin.decode() for step in plans[0].steps if step.meets and step.stdin)
    return {"plan.txt": told(config, plans, None), f"{ams.name}/script": script}


def nothing() -> Texts:
    """A second run on hosts that already have everything."""
    config, want = hosts(TEXT)
    plans = planned(config, want, {name: done(host) for name, host in want.items()})
    return {"plan.txt": told(config, plans, "ams")}


def _after_an_edit(text: str, *, certificate: str = "first", primary: str = "ams") -> Texts:
    _, had = hosts(TEXT)
    config, want = hosts(text, certificate)
    plans = planned(config, want, {name: done(had[name]) for name in want})
    return {"plan.txt": told(config, plans, primary)}


def setting() -> Texts:
    """A PostgreSQL setting changes while fra is the primary."""
    return _after_an_edit(f"{TEXT}\n[postgres.parameters]\nwork_mem = '7MB'\n", primary="fra")


def client() -> Texts:
    """One more client network may reach PostgreSQL."""
    return _after_an_edit(TEXT.replace('"fd00::/8"', '"fd00::/8", "10.9.0.0/16"'))


def certificates() -> Texts:
    """The certificates expire soon, and `certs renew` or `init --renew` reissues them."""
    return _after_an_edit(TEXT, certificate="second")


def node() -> Texts:
    """`node add ber=10.0.0.4`: the witness leaves, a bare host comes."""
    _, had = hosts(TEXT)
    settings = NodeSettings(kind=NodeKind.DATABASE, host="10.0.0.4")
    config, want = hosts(replace_node(TEXT, "wit", "ber", settings))
    ber = want["ber"]
    comes = EtcdMember(0x2A, "", ("https://10.0.0.4:2380",), (), learner=True)
    want["ber"] = replace(ber, files=(build_join_drop_in(comes.id, [comes], config), *ber.files))
    facts = {name: done(had[name]) if name in had else BARE for name in want}
    plans = planned(config, want, facts)
    return {
        "plan.txt": told(config, plans, "ams"),
        "leaves.txt": "\n".join(_host(plan_uninstall(had["wit"]))),
    }


def entry() -> Texts:
    """A running cluster gets a web entry on ams and web: the plan, its files, and its removal."""
    _, had = hosts(TEXT)
    config, want = hosts(f'{TEXT}[entry]\n{ENTRY}machines = ["ams", "web"]\n')
    plans = planned(config, want, {name: done(had[name]) for name in want})
    before = {path for host in had.values() for path in written(host)}
    files = {path: text for host in want.values() for path, text in written(host).items()}
    leaves = (plan_entry_removal(had["ams"]), plan_uninstall(want["web"]))
    return {
        "plan.txt": told(config, plans, "ams"),
        "leaves.txt": "\n".join(line for each in leaves for line in _host(each)),
        **{path: text for path, text in files.items() if path not in before},
    }


def app() -> Texts:
    """A running cluster gets an application on ams and web: the plan, its files, its removal."""
    _, had = hosts(TEXT)
    config, want = hosts(f'{TEXT}[entry]\nmachines = ["ams", "web"]\n{APP}')
    plans = planned(config, want, {name: done(had[name]) for name in want})
    before = {path for host in had.values() for path in written(host)}
    files = {path: text for host in want.values() for path, text in written(host).items()}
    leaves = (plan_app_removal(had["ams"]), plan_uninstall(want["web"]))
    return {
        "plan.txt": told(config, plans, "ams"),
        "leaves.txt": "\n".join(line for each in leaves for line in _host(each)),
        **{path: text for path, text in files.items() if path not in before},
    }


CASES: Mapping[str, Callable[[], Texts]] = {
    case.__name__: case for case in (bare, adoption, nothing, setting, client, certificates, node, entry, app)
}


# -------------------------------------------------------------------- storing and comparing


def kept(case: str, home: Path = HOME) -> Texts:
    room = home / case
    files = [path for path in sorted(room.rglob("*")) if path.is_file()]
    return {str(path.relative_to(room)): path.read_text() for path in files}


def differences(case: str, made: Texts, home: Path = HOME) -> str:
    """Return the diff between the golden files and `made`.  It is empty if they match."""
    have = kept(case, home)
    lines: list[str] = []
    for path in sorted(have.keys() | made.keys()):
        before, after = have.get(path, ""), made.get(path, "")
        if path not in have or path not in made:
            lines.append(f"{case}/{path}: {'is not kept' if path not in have else 'is not made'}\n")
        lines += difflib.unified_diff(before.splitlines(keepends=True), after.splitlines(keepends=True), path, path)
    return "".join(lines)


def write(home: Path = HOME) -> None:
    """Write all golden files again, and delete those that no case produces any more."""
    shutil.rmtree(home, ignore_errors=True)
    for case, make in CASES.items():
        for path, text in make().items():
            (home / case / path).parent.mkdir(parents=True, exist_ok=True)
            (home / case / path).write_text(text)


if __name__ == "__main__":
    write()
