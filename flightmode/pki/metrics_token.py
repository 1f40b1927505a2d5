"""The token with which Prometheus reads /metrics.  It opens nothing else."""

import hmac
from typing import Final

METRICS_TOKEN: Final = "metrics-token"
"""The name of its file, beside the operator's certificate."""


def derive_metrics_token(node_secret: str) -> str:
    """Derive the token from the secret that all nodes share, so that no node needs a file for it.

    The token does not reveal that secret, and changes with it.
    """
    return hmac.digest(node_secret.encode(), b"flightmode: read the metrics", "sha256").hex()
