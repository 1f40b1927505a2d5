"""Where `ssh HOST` logs in, Flightmode does.  Where it does not, Flightmode says what to type."""

import asyncio
import subprocess
from dataclasses import dataclass, replace

import pytest

from flightmode.errors import FlightmodeError
from flightmode.remote.port import RemoteCommandResult
from tests.integration.real_sshd import SshBed, needs_sshd
from tests.wait import WAIT_S

pytestmark = [pytest.mark.slow, needs_sshd]


@dataclass(frozen=True)
class LaptopSetup:
    config: str = ""
    shell: str = ""
    key: str | None = None
    alias: str | None = None
    sshd: tuple[str, ...] = ()
    error: str = ""
    """The code, and the start of the hint."""


KEY = "IdentityFile @/key\n"
JUMP = "\nHost jump\nHostName 127.0.0.1\nPort PORT\n"
MANY = "for n in 1 2 3 4 5 6 7; do keygen k$n; ssh-add k$n; done; ssh-add key"
SETUPS = {
    "plain key": LaptopSetup(key="key"),
    "locked key in the agent": LaptopSetup(shell="ssh-add key; lock", key="key"),
    "IdentityFile x.pub": LaptopSetup("IdentityFile @/key.pub", "ssh-add key; rm key"),
    "x.pub, IdentitiesOnly": LaptopSetup("IdentityFile @/key.pub\nIdentitiesOnly yes", "ssh-add key; rm key"),
    "stale IdentityFile": LaptopSetup(f"IdentityFile @/gone\n{KEY}"),
    "public key as --ssh-key": LaptopSetup(shell="ssh-add key; rm key", key="key.pub"),
    "space in the key's path": LaptopSetup(shell="mv key 'my key'", key="my key"),
    "agent only": LaptopSetup(shell="ssh-add key"),
    "IdentityAgent": LaptopSetup('IdentityAgent "@/an agent"', "ssh-add key; mv agent 'an agent'"),
    "many agent keys, one named": LaptopSetup(shell=MANY, key="key"),
    "user certificate": LaptopSetup(KEY, "ssh-keygen -s ca -I me -n root key.pub; : > allowed"),
    "host certificate": LaptopSetup(KEY, "ssh-keygen -s ca -hI h host.pub", sshd=("HostCertificate @/host-cert.pub",)),
    "ProxyJump": LaptopSetup(f"{KEY}Host 127.0.0.1\nProxyJump jump{JUMP}"),
    "ProxyCommand": LaptopSetup(f"{KEY}Host 127.0.0.1\nProxyCommand ssh -W %h:%p jump{JUMP}"),
    "Include": LaptopSetup("Include @/*.conf", "echo IdentityFile @/key > more.conf"),
    "Match": LaptopSetup(f'Match final user root exec "test %p = PORT"\n{KEY}'),
    "alias": LaptopSetup(f"Host ams\nHostName 127.0.0.1\n{KEY}", alias="ams"),
    "UseKeychain": LaptopSetup(f"IgnoreUnknown UseKeychain\nUseKeychain yes\nAddKeysToAgent yes\n{KEY}"),
    "ForwardAgent": LaptopSetup("ForwardAgent yes", "ssh-add key"),
    "RemoteCommand, RequestTTY": LaptopSetup(f"{KEY}RemoteCommand true\nRequestTTY force"),
    "LocalForward": LaptopSetup(f"{KEY}LocalForward @/forward 127.0.0.1:PORT\nExitOnForwardFailure yes"),
    "ControlMaster": LaptopSetup(f"{KEY}ControlMaster auto\nControlPath @/own\nControlPersist 1"),
    "HashKnownHosts": LaptopSetup(f"{KEY}HashKnownHosts yes\nHostKeyAlias other\nUpdateHostKeys yes"),
    "SendEnv, SetEnv": LaptopSetup(f"{KEY}SendEnv LC_*\nSetEnv LC_NAME=UTF-8"),
    "LogLevel, banner": LaptopSetup(f"{KEY}LogLevel DEBUG3", sshd=("Banner @/passwd",)),
    "chatty rc file": LaptopSetup(KEY, "echo 'printf hello; echo warning >&2' > .bashrc"),
    "empty agent": LaptopSetup("LogLevel QUIET", error="FM802 ssh-add"),
    "locked key, empty agent": LaptopSetup(shell="lock", key="key", error="FM807 ssh-add @/key"),
    "wrong key": LaptopSetup(key="ca", error="FM802 ssh-copy-id -i @/ca -p"),
    "many agent keys, none named": LaptopSetup(shell=MANY, error="FM802 ssh -p"),
    "key that all can read": LaptopSetup(shell="chmod 644 key", key="key", error="FM807 chmod 600"),
    "misspelt config": LaptopSetup(f"{KEY}Prot 22", error="FM807 ssh -G"),
    "unknown jump host": LaptopSetup(
        f"{KEY}Host 127.0.0.1\nProxyJump jump{JUMP}StrictHostKeyChecking yes", error="FM802 ssh -p"
    ),
}
COMMAND = 'cat; printf %s "$SSH_AUTH_SOCK$SSH_TTY$LC_PAPER$LC_NAME"; echo said >&2'
ANSWER = RemoteCommandResult(0, "input\n", "said\n")


def prepare_and_try_ssh(bed: SshBed, setup: LaptopSetup) -> bool:
    """Return whether plain `ssh` logs in."""
    bed.run_shell(setup.shell)
    bed.write_config(setup.config)
    bed.start_sshd(*setup.sshd)
    bed.login = replace(bed.login, key=bed.home / setup.key if setup.key else None, alias=setup.alias)
    key = ["-i", str(bed.login.key)] if setup.key else []
    argv = ["ssh", *key, "-p", str(bed.port), f"root@{setup.alias or '127.0.0.1'}"]
    return subprocess.call(argv, stdin=subprocess.DEVNULL, start_new_session=True, timeout=WAIT_S) == 0


@pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS)
def test_flightmode_logs_in_exactly_where_ssh_does(bed: SshBed, setup: LaptopSetup) -> None:
    assert prepare_and_try_ssh(bed, setup) == (not setup.error)
    if setup.error:
        with pytest.raises(FlightmodeError) as caught:
            asyncio.run(bed.connect())
        assert f"{caught.value.code} {caught.value.hint_text}".startswith(bed.fill(setup.error)), caught.value
        return
    assert asyncio.run(asyncio.run(bed.connect()).run(COMMAND, stdin=b"input\n")) == ANSWER
    shown = (bed.home / "host.pub").read_text().split()[:2]
    assert bed.login.known_hosts.read_text().split() == [f"[127.0.0.1]:{bed.port}", *shown]


async def test_a_server_may_hold_the_login_for_an_approval(bed: SshBed) -> None:
    approve = 'AuthorizedKeysCommand /bin/sh -c "mkdir @/asked && sleep 22; cat @/key.pub"'
    bed.start_sshd("AuthorizedKeysFile none", approve, "AuthorizedKeysCommandUser root")
    assert (await (await bed.connect()).run("true")).status == 0
    assert (bed.home / "asked").exists()
