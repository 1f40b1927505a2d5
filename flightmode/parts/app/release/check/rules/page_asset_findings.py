"""Words the finding for stylesheets and scripts of the check page that nothing serves.  Pure."""

from collections.abc import Sequence
from typing import Final

from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.app.release.check.rules.release_findings import ReleaseFinding

_SHOWN: Final = 5
_LONGEST_TEXT: Final = 200
_REMEDIES: Final = (
    "If a command makes the file, add it to app.build. If that needs Node.js, use [app.frontend].",
    'If the release has the file, name its folder in [app.static], like "/static/" = "staticfiles".',
    "If your Dockerfile makes it, deploy the image: see [app.image].",
)


def judge_page_assets(page: str, unserved: Sequence[str]) -> ReleaseFinding:
    """Return the finding.  `unserved` has a machine's sentence for each file, which begins with its URL."""
    shown = "; ".join(escape_unprintable(sentence[:_LONGEST_TEXT]) for sentence in unserved[:_SHOWN])
    more = f"; and {len(unserved) - _SHOWN} more" if len(unserved) > _SHOWN else ""
    text = f"The page {page} needs stylesheets or scripts that are not served: {shown}{more}."
    # A query often holds the release's version.
    paths = (sentence.partition(" ")[0].partition("?")[0] for sentence in unserved)
    return ReleaseFinding(text, _REMEDIES, is_sure=True, faults=tuple(f"file {path}" for path in paths))
