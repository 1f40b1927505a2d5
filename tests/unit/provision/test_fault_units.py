"""The runners of drills' faults come and go with their callers."""

from flightmode.model.node_users import NODE_GROUP
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.plan_setup import want


def test_only_the_stewards_group_reaches_the_socket_that_its_unit_names() -> None:
    for name, user, group in (("ams", "postgres", NODE_GROUP), ("wit", "flightmode", "flightmode")):
        files = {each.path.rpartition("/")[2]: each.content.decode() for each in want(name).files}
        lines = {
            "ListenStream=/run/flightmode-fault.sock",
            f"SocketGroup={group}",
            "SocketMode=0660",
        }
        assert lines <= {*files["flightmode-fault.socket"].splitlines()}
        lines = {"Environment=FLIGHTMODE_FAULT_SOCKET=/run/flightmode-fault.sock", f"User={user}"}
        assert lines <= {*files["flightmode-steward.service"].splitlines()}


def test_uninstall_removes_the_runner_and_its_ledger() -> None:
    words = " ".join(step.command for step in plan_uninstall(want("wit")).steps).split()
    assert {"/etc/systemd/system/flightmode-fault@.service", "/var/lib/flightmode-fault"} <= {*words}
