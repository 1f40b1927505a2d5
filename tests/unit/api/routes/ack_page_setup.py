"""The setup that `test_ack_page.py` shares with other tests."""

from flightmode.alerts.rules.acks import AckLink, sign_link
from flightmode.alerts.rules.book import AlertBook, apply_signals
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal
from tests.unit.api.app_setup import NODE_SECRET
from tests.unit.views import WALL_S

DOWN = AlertSignal("FM652", "", AlertLevel.ALARM, "Nothing <b> works.", "ams & fra are down", "x")
BOOK = apply_signals(AlertBook(), [DOWN], WALL_S - 60)
(ALERT,) = BOOK.alerts
ADDRESS = f"/acknowledge/{sign_link(NODE_SECRET, AckLink(ALERT.acknowledgement_id, 'Jo', WALL_S + 60))}"
