"""For each finding and alert: the check or drill that would have told earlier."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from flightmode.parts.history.rules.detect_trouble_periods import OF_A_FAILOVER, Trouble, TroubleKind
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.up_down_periods import old_primary_silence_s


@dataclass(frozen=True, slots=True)
class PreventiveCheck:
    """A command, and what it shows before customers are affected."""

    command: str
    shows: str


_HOST: Final = PreventiveCheck("flightmode drill host", "It takes the primary's machine away, and measures the pause.")
_PRIMARY: Final = PreventiveCheck(
    "flightmode drill primary", "It kills the primary's PostgreSQL, and proves a takeover."
)
_STANDBY: Final = PreventiveCheck(
    "flightmode drill standby", "It takes the standby away, and proves that it catches up again."
)
_NODES: Final = PreventiveCheck(
    "flightmode status --strict", "It fails as soon as a node lacks what the next failover needs."
)
_STAGING: Final = PreventiveCheck(
    "flightmode staging up", "It gives you a copy of the real data, to try a release on first."
)
_LIMITS: Final = PreventiveCheck(
    "flightmode preflight", "It forecasts what runs out or expires, and says NO-GO in time."
)
_OUTSIDE: Final = PreventiveCheck(
    "flightmode preflight", "It checks that a service outside the cluster notices a total outage."
)

_CODES: Final[Mapping[PreventiveCheck, str]] = {
    _HOST: "603 653 662 669 968",
    _PRIMARY: "601 602 612 623 624 644 648 652 657 658 659 663 670 671 672 673 675 676",
    _STANDBY: "608 610 633 634 654 656",
    _NODES: "604 609 613 614 620 631 637 639 641 642 643 646 650 651 655 667 668 680 681 686 692 698 699 972",
    PreventiveCheck("flightmode provision --plan", "It measures the round trips, and judges them."): "690 691",
    _STAGING: "682 684 743 747 858 875 876 877 878",
    _LIMITS: "647 664 665 666 685 890 891 892 973 974 975 979 980 981 982 983 984 985 986 987 988 995 996",
    _OUTSIDE: "964 969",
    PreventiveCheck("flightmode preflight", "It proves that each node can use its services."): "625 626",
    PreventiveCheck("flightmode check", "It checks a node's files and settings."): "605 606 607 611 632",
    PreventiveCheck("flightmode drill link", "It cuts the primary off, and proves that the others go on."): "645 660",
    PreventiveCheck("flightmode drill witness", "It proves that the cluster works without one etcd member."): "661",
    PreventiveCheck("flightmode status", "It names each collation whose version has changed."): "678 679",
    PreventiveCheck("flightmode status", "It names the indexes that need a rebuild."): "627",
    PreventiveCheck("flightmode status", "It names a slow disk, and files that PostgreSQL can't use."): "693 695",
    PreventiveCheck("flightmode proxy check", "It tries the proxy's way to the nodes."): "683",
    PreventiveCheck(
        "flightmode drill entry", "It stops one web entry, and requests your website meanwhile."
    ): "741 744 745 746 748 749 758 759 760 761",
    PreventiveCheck(
        "flightmode entry", "It shows each entry's state, its DNS records and its certificate."
    ): "742 750 751 752 753 754 755 756 757",
    PreventiveCheck("flightmode logs --access", "It shows who asks for each page, and how long it takes."): "762 763",
    PreventiveCheck("flightmode jobs", "It shows each job's last runs, and the next."): "770 771 772 773",
    PreventiveCheck("flightmode status", "It shows the cache's servers and Sentinels."): "780 781 782 783 784 857",
    PreventiveCheck(
        "flightmode preflight", "It says NO-GO for a worker in trouble, and for local files."
    ): "846 847 848 849 850 851 852 867 881 882 883 886 887 897 898",
    PreventiveCheck(
        "flightmode drill alert", "It sends everyone a test alarm, and waits for their answer."
    ): "963 966 967 976",
    PreventiveCheck(
        "flightmode drill restore", "It restores the backups, and checks the result."
    ): "965 970 971 977 978",
    PreventiveCheck("flightmode first-aid", "It shows what blocks the database, and the remedy."): "989 990",
    PreventiveCheck("flightmode drill --all", "It rehearses each kind of failure."): "687 688 689",
}
BY_CODE: Final[Mapping[str, PreventiveCheck]] = {
    f"FM{number}": check for check, numbers in _CODES.items() for number in numbers.split()
}


def list_preventive_checks(incident: Incident) -> tuple[tuple[str, PreventiveCheck], ...]:
    """Return each cause of the incident with its check.  Causes with one check share a row."""
    found: dict[PreventiveCheck, dict[str, None]] = {}
    has_failover = any(each.sort is TroubleKind.FAILOVER for each in incident.troubles)
    for trouble in incident.troubles:
        if has_failover and trouble.event and trouble.event.code in OF_A_FAILOVER:
            continue
        for cause, check in _checks_for_trouble(trouble):
            found.setdefault(check, {})[cause] = None
    if not found and not incident.planned:
        found[_NODES] = {f"{incident.title}.": None}
    return tuple((" ".join(causes), check) for check, causes in found.items())


def _checks_for_trouble(trouble: Trouble) -> Iterator[tuple[str, PreventiveCheck]]:
    event = trouble.event
    if trouble.is_blind:
        yield "No node knew what customers got.", _NODES
    elif trouble.sort is TroubleKind.UNKNOWN:
        yield "No node recorded anything: all of them may have been down.", _OUTSIDE
    elif event is None:
        return
    elif trouble.sort is TroubleKind.FAILOVER and old_primary_silence_s(event) is not None:
        yield f"The primary {event.previous} was lost.", _HOST
    elif trouble.sort is TroubleKind.FAILOVER:
        yield f"The primary on {event.previous} had to be replaced.", _PRIMARY
    elif trouble.sort is TroubleKind.ALARM:
        # A newer node may know a code that this release does not.
        yield f"{event.code}: {event.text.rstrip('.')}.", BY_CODE.get(event.code, _NODES)
