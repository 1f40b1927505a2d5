"""Prints whether this machine's etcd is part of a majority.  It runs with the system's own Python.

It uses the machine's own certificate, because the operator may have a new CA.
Any other outcome, such as a refused certificate, ends with an error: that is "unknown".
"""

import http.client
import ssl
import sys

MAJORITY = "majority"
ALONE = "alone"
_ANSWER_S = 10.0
"""etcd gives up a read without a leader after 7 s."""


def probe_etcd(host: str, port: int, tls_dir: str) -> str:
    """Try a linearizable read, which only a majority can answer."""
    tls = ssl.create_default_context(cafile=f"{tls_dir}/ca.crt")
    tls.load_cert_chain(f"{tls_dir}/node.crt", f"{tls_dir}/node.key")
    link = http.client.HTTPSConnection(host, port, timeout=_ANSWER_S, context=tls)
    try:
        link.request("POST", "/v3/kv/range", '{"key": "AA=="}')
        answer = link.getresponse()
        text = answer.read()
    except TimeoutError:
        # A member that has started without a majority answers no client.
        return ALONE
    finally:
        link.close()
    if answer.status == http.client.OK:
        return MAJORITY
    if any(each in text for each in (b"timed out", b"no leader", b"deadline exceeded")):
        return ALONE
    raise SystemExit(f"etcd answers with status {answer.status}")


if __name__ == "__main__":
    print(probe_etcd(sys.argv[1], int(sys.argv[2]), sys.argv[3]))
