"""The duties that raise alerts and deliver them."""
