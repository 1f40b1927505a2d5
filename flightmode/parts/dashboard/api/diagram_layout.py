"""Places the machines and their arrows, for a wide screen and for a phone.  Pure."""

from dataclasses import dataclass
from typing import Final

from flightmode.parts.dashboard.api.diagram_machines import DiagramFlow, DiagramMachine, DiagramMachines

_MARGIN: Final = 8.0
_LETTER: Final = 6.3
"""The usual width of a letter in a box."""


@dataclass(frozen=True, slots=True)
class DiagramBox:
    machine: DiagramMachine
    tier: int
    x: float
    y: float
    width: float
    height: float

    @property
    def has_icon(self) -> bool:
        return self.width >= 130

    @property
    def letters(self) -> int:
        """How many letters fit into a line."""
        return max(int((self.width - (42 if self.has_icon else 14)) / _LETTER), 3)


@dataclass(frozen=True, slots=True)
class DiagramArrow:
    flow: DiagramFlow
    path: str
    tip: str
    """Moves a tip that points to the right to the arrow's end."""
    x: float
    """Its middle, as is `y`."""
    y: float


@dataclass(frozen=True, slots=True)
class DiagramLayout:
    width: float
    height: float
    boxes: tuple[DiagramBox, ...]
    arrows: tuple[DiagramArrow, ...]


def lay_out_wide(machines: DiagramMachines) -> DiagramLayout:
    """Put the tiers side by side."""
    width, height, gap = 156.0, 56.0, 56.0
    most = max(map(len, machines.tiers))
    step = min((800 - 2 * _MARGIN - width) / max(len(machines.tiers) - 1, 1), 280.0)
    left = (800 - width - step * (len(machines.tiers) - 1)) / 2
    boxes = [
        DiagramBox(each, at, left + at * step, _MARGIN + (row + (most - len(tier)) / 2) * (height + gap), width, height)
        for at, tier in enumerate(machines.tiers)
        for row, each in enumerate(tier)
    ]
    return _build_layout(machines, boxes, 800, is_wide=True)


def lay_out_narrow(machines: DiagramMachines) -> DiagramLayout:
    """Put the tiers below each other."""
    height, boxes = 44.0, []
    for at, tier in enumerate(machines.tiers):
        gap = 40.0 if len(tier) < 3 else 22.0
        width = min(156.0, (368 - 2 * _MARGIN - gap * (len(tier) - 1)) / len(tier))
        left = (368 + gap - len(tier) * (width + gap)) / 2
        boxes += [
            DiagramBox(each, at, left + column * (width + gap), _MARGIN + at * (height + 30), width, height)
            for column, each in enumerate(tier)
        ]
    return _build_layout(machines, boxes, 368, is_wide=False)


def _build_layout(machines: DiagramMachines, boxes: list[DiagramBox], width: float, *, is_wide: bool) -> DiagramLayout:
    box_of = {each.machine: each for each in boxes}
    arrows = (_build_arrow(each, box_of[each.source], box_of[each.target], is_wide) for each in machines.flows)
    height = max(each.y + each.height for each in boxes) + _MARGIN
    return DiagramLayout(width, height, tuple(boxes), tuple(arrows))


def _build_arrow(flow: DiagramFlow, source: DiagramBox, target: DiagramBox, is_wide: bool) -> DiagramArrow:
    """Join the two sides that face each other with a curve."""
    is_level = is_wide != (source.tier == target.tier)
    aside = 12.0 if flow.what == "vote" else 0.0
    x1, y1 = _arrow_anchor_point(source, target, is_level, 0.0)
    x2, y2 = _arrow_anchor_point(target, source, is_level, aside)
    x, y = (x1 + x2) / 2, (y1 + y2) / 2
    bends = f"{x:g} {y1:g} {x:g} {y2:g}" if is_level else f"{x1:g} {y:g} {x2:g} {y:g}"
    turn = (0 if x2 > x1 else 180) if is_level else (90 if y2 > y1 else 270)
    tip = f"translate({x2:g} {y2:g}) rotate({turn})"
    return DiagramArrow(flow, f"M{x1:g} {y1:g} C{bends} {x2:g} {y2:g}", tip, x, y)


def _arrow_anchor_point(box: DiagramBox, other: DiagramBox, is_level: bool, aside: float) -> tuple[float, float]:
    if is_level:
        return box.x + box.width * (other.x > box.x), box.y + box.height / 2 + aside
    return box.x + box.width / 2 + 2 * aside, box.y + box.height * (other.y > box.y)
