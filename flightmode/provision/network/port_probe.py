"""The programs with which hosts try each other's ports, and the parsers of their output.  Pure.

They are in Perl, the only language with sockets that every Debian and Ubuntu has.  They write no
file.  `WATCH` sees a probe arrive before the host's firewall does.  So it can tell that firewall
from the provider's, and it needs no free port.
"""

import shlex
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from flightmode.model.hosts.api_and_ssh_address import canonical_host
from flightmode.provision.desired.desired_state import TOML

BLOCK: Final = 64
"""Each machine sends from a port of its own, in a block of this size.  That port identifies it."""
FIRST_PORTS: Final = range(61056, 65536, BLOCK)
"""Where a block may begin: above the ports that Linux gives to outgoing connections."""
WAIT_S: Final = 4
"""Linux has sent at least three SYNs by then."""
SAMPLES: Final = 10

# Source: packet(7); socket(7), SO_ATTACH_FILTER; the kernel's "Linux Socket Filtering".  The filter
# passes only the headers of packets from the block of ports.  Everything waits in the kernel's
# buffers until `_COLLECT` connects.
_WATCH: Final = r"""
use strict; use Socket qw(:DEFAULT inet_ntop IPPROTO_IPV6 IPV6_V6ONLY MSG_DONTWAIT
    pack_sockaddr_in6 IN6ADDR_ANY);
my ($name, $first, $block, @ports) = @ARGV;
my $filter = join '', map { pack 'SCCL', @$_ } [0x30,0,0,0], [0x74,0,0,4], [0x15,0,3,4],
    [0xb1,0,0,0], [0x48,0,0,0], [0x05,0,0,1], [0x28,0,0,40], [0x54,0,0,65536 - $block],
    [0x15,0,1,$first], [0x06,0,0,64], [0x06,0,0,0];
my ($wire, %held);
my $sees = socket($wire, 17, SOCK_DGRAM, 0)
    && setsockopt($wire, SOL_SOCKET, 26, pack 'S x![P] P', length($filter) / 8, $filter)
    && bind($wire, pack 'S n x16', 17, 3);
setsockopt($wire, SOL_SOCKET, 33, 4 << 20), print "sees\n" if $sees;
for (@ports) {
    my ($over, $port) = split '/';
    my ($type, $socket) = $over eq 'tcp' ? SOCK_STREAM : SOCK_DGRAM;
    my $both = socket($socket, AF_INET6, $type, 0);
    $both ? setsockopt($socket, IPPROTO_IPV6, IPV6_V6ONLY, 0) : socket($socket, AF_INET, $type, 0);
    setsockopt($socket, SOL_SOCKET, SO_REUSEADDR, 1) if $over eq 'tcp';
    bind($socket, $both ? pack_sockaddr_in6($port, IN6ADDR_ANY)
        : pack_sockaddr_in($port, INADDR_ANY)) or next;
    $over eq 'udp' or listen($socket, 1024) or next;
    $held{$_} = $socket;
    print "listens $_\n";
}
socket(my $door, AF_UNIX, SOCK_STREAM, 0) or die "$!\n";
bind($door, pack_sockaddr_un("\0$name")) && listen($door, 1) or die "$!\n";
print "ready\n";
exit if fork // die "$!\n";
open STDIN, '<', '/dev/null'; open STDOUT, '>', '/dev/null'; open STDERR, '>', '/dev/null';
$0 = 'flightmode-port';
alarm 60;
accept(my $asker, $door) or exit;
my (%said, $data);
while ($sees && (my $link = recv($wire, $data, 64, MSG_DONTWAIT))) {
    my ($kind, $direction) = unpack 'x2 n x6 C', $link;
    next if $direction == 4 || ($kind != 0x800 && $kind != 0x86dd);
    my ($family, $over, $source, $at) = $kind == 0x800
        ? (AF_INET, unpack('x9 C x2 a4', $data), 4 * (ord($data) & 15))
        : (AF_INET6, unpack('x6 C x a16', $data), 40);
    next if $over != 6 && $over != 17;
    my ($from, $port) = unpack "x$at n n", $data;
    $over = $over == 6 ? 'tcp' : 'udp';
    $said{"arrived $over/$port " . ($from - $first) . ' ' . inet_ntop($family, $source)} = 1;
}
for my $port (grep /^udp/, keys %held) {
    while (my $peer = recv($held{$port}, $data, 64, MSG_DONTWAIT)) {
        my (undef, $from) = Socket::getnameinfo($peer, Socket::NI_NUMERICHOST());
        $said{"received $port $1"} = $said{"from $1 $from"} = 1 if $data =~ /^\Q$name\E (\d+)$/;
    }
}
close $_ for values %held;
print $asker map("$_\n", sort keys %said), "end\n";
"""

_COLLECT: Final = r"""
use Socket;
socket(my $door, AF_UNIX, SOCK_STREAM, 0) or die "$!\n";
connect($door, pack_sockaddr_un("\0$ARGV[0]")) or die "$!\n";
print while <$door>;
"""

# The round trip is the kernel's own figure for the handshake (tcpi_rtt of TCP_INFO, tcp(7)), so a
# busy processor does not add to it.  A handshake with a lost packet is no sample.
_SEND: Final = r"""
use strict; use Fcntl; use Errno; use Socket qw(:DEFAULT getaddrinfo IPPROTO_TCP AI_PASSIVE);
my ($name, $first, $me, $wait, $samples, @targets) = @ARGV;
sub why { $! = shift; (grep { $!{$_} } sort keys %!)[0] }
sub begin {
    my ($to, $type, $from) = @_;
    socket(my $socket, $to->{family}, $type, 0) or return (undef, why($! + 0));
    fcntl($socket, F_SETFL, O_NONBLOCK);
    setsockopt($socket, SOL_SOCKET, SO_REUSEADDR, 1);
    my (undef, $own) = getaddrinfo('', $from, {flags => AI_PASSIVE, family => $to->{family}});
    bind($socket, $own->{addr}) or return (undef, 'unsent');
    connect($socket, $to->{addr}) || $!{EINPROGRESS} ? $socket : (undef, why($! + 0));
}
sub finish {
    my ($left, %open) = @_;
    my %ended = map { $_ => ['silent'] } keys %open;
    while (%open && $left > 0) {
        my $ready = '';
        vec($ready, fileno $_, 1) = 1 for values %open;
        (undef, $left) = select undef, $ready, undef, $left;
        for (grep { vec($ready, fileno $open{$_}, 1) } keys %open) {
            my $socket = delete $open{$_};
            my $error = unpack 'i', getsockopt($socket, SOL_SOCKET, SO_ERROR);
            my ($us, $again) = unpack 'x68 L x28 L', getsockopt($socket, IPPROTO_TCP, 11);
            $ended{$_} = $error ? [why($error)] : ['connected', $again ? undef : $us];
        }
    }
    %ended;
}
my (%to, %tcp, %udp, %said, %timed);
for (@targets) {
    my ($host, $over, $port) = split '/';
    (undef, $to{$_}) = getaddrinfo($host, $port, {socktype => SOCK_STREAM});
    $said{$_} = 'unsent', next if !$to{$_};
    my ($socket, $why) = begin($to{$_}, $over eq 'tcp' ? SOCK_STREAM : SOCK_DGRAM, $first + $me);
    $socket ? ($over eq 'tcp' ? $tcp{$_} : $udp{$_}) = $socket : ($said{$_} = $why);
}
for (1 .. (%udp ? 6 : 0)) {
    for (keys %udp) {
        my $sent = send($udp{$_}, "$name $me", 0);
        $said{$_} = $sent ? 'sent' : $said{$_} // why($! + 0);
    }
    select undef, undef, undef, 0.05;
}
my %ended = finish($wait, %tcp);
close $_ for values %tcp;
$said{$_} = $ended{$_}[0] for keys %ended;
print "tried $_ $said{$_}\n" for @targets;
$timed{(split '/')[0]} //= $_ for grep { $said{$_} eq 'connected' } @targets;
for (1 .. $samples) {
    my %open = map { my ($s) = begin($to{$timed{$_}}, SOCK_STREAM, 0); $s ? ($_, $s) : () }
        keys %timed;
    my %ended = finish(0.9, %open);
    $ended{$_}[1] and print "trip $_ $ended{$_}[1]\n" for keys %ended;
}
"""


@dataclass(frozen=True, slots=True)
class ProbedPort:
    """A port with its protocol."""

    number: int
    over: str = "tcp"

    def __str__(self) -> str:
        return f"{self.number}/{self.over}"


@dataclass(slots=True)
class PortProbeReport:
    """What one machine has reported.  Other machines appear as their numbers in the block."""

    is_new: bool = False
    """Whether it is known that `provision` has not set it up yet."""
    has_ufw: bool = False
    has_firewalld: bool = False
    sees: bool = False
    """Whether `arrived` is complete."""
    listens: set[ProbedPort] = field(default_factory=set)
    """The ports on which the check itself listened."""
    is_collected: bool = False
    arrived: dict[tuple[ProbedPort, int], str] = field(default_factory=dict)
    """The probes that reached the machine, each with the address that it came from."""
    received: set[tuple[ProbedPort, int]] = field(default_factory=set)
    """The datagrams that also passed its firewall."""
    received_from: dict[int, str] = field(default_factory=dict)
    """Where they came from.  Unlike `arrived`, it has senders whose port a gateway has changed."""
    tried: dict[tuple[str, ProbedPort], str] = field(default_factory=dict)
    """Each of its own probes: `connected`, `sent`, `silent`, `unsent`, or the name of an errno."""
    trips_ms: dict[str, list[float]] = field(default_factory=dict)


def _perl_command(program: str, *words: object) -> str:
    return shlex.join(["perl", "-e", program, "--", *map(str, words)])


def start_watcher_command(name: str, first: int, ports: Iterable[ProbedPort]) -> str:
    """Return a shell command that leaves a watcher behind, for a minute at most.

    It listens only on a new machine.  On another, it could take the port of a restarting service.
    """
    listed = " ".join(f"{each.over}/{each.number}" for each in ports)
    return f"""[ -e {TOML} ] || {{ echo new; set -- {listed}; }}
! LC_ALL=C ufw status 2>/dev/null | grep -qx 'Status: active' || echo ufw
! systemctl is-active --quiet firewalld.service 2>/dev/null || echo firewalld
{_perl_command(_WATCH, name, first, BLOCK)} "$@"
"""


def send_probes_command(name: str, first: int, me: int, targets: Iterable[tuple[str, ProbedPort]]) -> str:
    """Return a shell command that tries these ports.  It times each host's first open one."""
    listed = (f"{host}/{port.over}/{port.number}" for host, port in targets)
    return _perl_command(_SEND, name, first, me, WAIT_S, SAMPLES, *listed)


def collect_results_command(name: str) -> str:
    """Return a shell command that prints what the watcher saw, and ends it."""
    return _perl_command(_COLLECT, name)


def parse_probe_output(output: str) -> PortProbeReport:
    """Parse the output of the three commands on one machine.  Other lines are ignored."""
    seen, words = PortProbeReport(), set[str]()
    for line in output.splitlines():
        match line.replace("/", " ").split():
            case [word]:
                words.add(word)
            case ["listens", over, port]:
                seen.listens.add(ProbedPort(int(port), over))
            case ["arrived", over, port, sender, address]:
                seen.arrived[ProbedPort(int(port), over), int(sender)] = address
            case ["received", over, port, sender]:
                seen.received.add((ProbedPort(int(port), over), int(sender)))
            case ["from", sender, address]:
                seen.received_from[int(sender)] = canonical_host(address)
            case ["tried", host, over, port, outcome]:
                seen.tried[host, ProbedPort(int(port), over)] = outcome
            case ["trip", host, microseconds]:
                seen.trips_ms.setdefault(host, []).append(int(microseconds) / 1000)
    seen.is_new, seen.has_ufw = "new" in words, "ufw" in words
    seen.has_firewalld = "firewalld" in words
    # A watcher that ended early may have missed probes, and has closed its ports.
    seen.is_collected = {"ready", "end"} <= words
    seen.sees = seen.is_collected and "sees" in words
    seen.listens = seen.listens if seen.is_collected else set()
    return seen
