"""Makes one call of `lexicon_subprocess.py`: it reads JSON from its input, and prints JSON."""

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import Mapping
from contextlib import redirect_stdout
from dataclasses import asdict
from typing import Any

from flightmode.errors import DnsError
from flightmode.model.web.entry import DnsRecordSet
from flightmode.parts.entry.dns.providers.credentials import check_credentials, parse_options
from flightmode.parts.entry.dns.providers.lexicon_apis import DigitalOceanApi, HetznerApi, LexiconApi
from flightmode.parts.entry.dns.providers.route53 import Route53Api
from flightmode.parts.entry.dns.providers.safety_wrapper import CheckedDnsProvider
from flightmode.parts.entry.dns.providers.scaleway import ScalewayApi
from flightmode.parts.entry.dns.record_types import locate_in_zone
from flightmode.signals import reset_signals

APIS: Mapping[str, type[LexiconApi]] = {
    "digitalocean": DigitalOceanApi,
    "hetzner": HetznerApi,
    "route53": Route53Api,
    "scaleway": ScalewayApi,
}


def main() -> None:
    """Answer the call.  An error has the keys `code` and `message`."""
    call = json.load(sys.stdin)
    # The signal ends this process at the deadline, even if the steward is frozen or dead.
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_REAL, max(call["ends_s"] - time.monotonic(), 1e-6))
    for name in [variable for variable in os.environ if variable.startswith(("AWS_", "LEXICON_"))]:
        del os.environ[name]
    try:
        with redirect_stdout(sys.stderr):
            answer = asyncio.run(_handle_call(call))
    except DnsError as failure:
        answer = {"code": failure.code, "message": failure.message}
    json.dump(answer, sys.stdout)


async def _handle_call(call: Mapping[str, Any]) -> dict[str, Any]:
    name = call["provider"]
    zones = tuple(call["zones"])
    before = DnsRecordSet(call["name"], call["kind"], tuple(call["values"]))
    zone = locate_in_zone(zones, before.name, before.kind).zone
    check_credentials(name, call["secret"])
    options = parse_options(name, call["secret"])
    api = APIS.get(name, LexiconApi)(name, options, zone, call["url"], call["ttl_s"])
    provider = CheckedDnsProvider(api, zones, call["deadline_s"], call["change_deadline_s"])
    if call["verb"] == "read":
        return asdict(await provider.read_records(before.name, before.kind))
    if call["verb"] == "add":
        await provider.add_record(before, call["value"], call["ttl_s"])
    else:
        await provider.remove_record(before, call["value"])
    return {}


if __name__ == "__main__":
    reset_signals()
    main()
