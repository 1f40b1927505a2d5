"""The advice of `preflight` on what the API offers without a certificate.  Pure."""

from collections.abc import Iterator
from typing import Final

from flightmode.health.preflight import FlightCheck

_PAGE: Final = "flightmode explain close-the-api"


def advise_on_api_exposure(*, has_token: bool, is_public: bool) -> Iterator[FlightCheck]:
    """Yield the lines `api`.  None is a NO-GO, because a script or a monitor may need them."""
    if has_token:
        text = "the API's token alone can order a failover that loses data: set api.token = false"
        yield FlightCheck("api", True, text, _PAGE, advice=True)
    if is_public:
        text = "the API shows its status to strangers: set api.public_status = false"
        yield FlightCheck("api", True, text, _PAGE, advice=True)
