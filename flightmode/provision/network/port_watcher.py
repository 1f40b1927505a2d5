"""A program for hosts: notes which probes of a port check arrive.  It uses only the standard library.

`start NAME FIRST BLOCK PORT...` leaves a process behind, and `collect NAME` prints what that saw and ends it.
Until then, the probes wait in the kernel's buffers.  A packet socket sees a probe before the host's firewall
does.  So it can tell that firewall from the provider's, and it needs no free port.
"""

import os
import socket
import struct
import sys
from array import array
from collections.abc import Iterator
from typing import Any

_LIFETIME_S = 60
_HEADER_BYTES = 64
_PROTOCOLS = {socket.IPPROTO_TCP: "tcp", socket.IPPROTO_UDP: "udp"}
_IPV6_HEADER_BYTES = 40

# Source: packet(7), socket(7), and the kernel's "Linux Socket Filtering".  Python has no names for these.
ETH_P_ALL, ETH_P_IP, ETH_P_IPV6 = 3, 0x0800, 0x86DD
SO_ATTACH_FILTER, SO_RCVBUFFORCE = 26, 33
BPF_LD, BPF_LDX, BPF_ALU, BPF_JMP, BPF_RET = 0, 1, 4, 5, 6
BPF_H, BPF_B = 8, 16
BPF_IMM, BPF_ABS, BPF_IND, BPF_MSH = 0, 32, 64, 160
BPF_JEQ, BPF_AND, BPF_RSH = 16, 80, 112


def _pack_instruction(code: int, value: int, *, else_skip: int = 0) -> bytes:
    return struct.pack("HBBI", code, 0, else_skip, value)


def _build_filter(first: int, block: int) -> list[bytes]:
    """Pass only the headers of packets from the block of ports.  A busy node's traffic would crowd them out."""
    return [
        # Find the length of the IP header.  That of version 4 states it.
        _pack_instruction(BPF_LDX | BPF_IMM, _IPV6_HEADER_BYTES),
        _pack_instruction(BPF_LD | BPF_B | BPF_ABS, 0),
        _pack_instruction(BPF_ALU | BPF_RSH, 4),
        _pack_instruction(BPF_JMP | BPF_JEQ, 4, else_skip=1),
        _pack_instruction(BPF_LDX | BPF_B | BPF_MSH, 0),
        # The source port follows it.  Round that down to the start of its block.
        _pack_instruction(BPF_LD | BPF_H | BPF_IND, 0),
        _pack_instruction(BPF_ALU | BPF_AND, 2**16 - block),
        _pack_instruction(BPF_JMP | BPF_JEQ, first, else_skip=1),
        _pack_instruction(BPF_RET, _HEADER_BYTES),
        _pack_instruction(BPF_RET, 0),
    ]


def _open_packet_socket(first: int, block: int) -> socket.socket | None:
    """Return None if the host allows none, as some containers do."""
    instructions = _build_filter(first, block)
    program = array("B", b"".join(instructions))
    address, _ = program.buffer_info()
    try:
        packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL))
        packets.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(instructions), address))
    except OSError:
        return None
    try:
        packets.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 4 << 20)
    except PermissionError:
        packets.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    # Drop what came before the filter.
    _read_waiting(packets)
    return packets


def _listen_on(port: str) -> socket.socket | None:
    """Listen on a port such as `tcp/5432`.  Return None if it is taken."""
    over, number = port.split("/")
    family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM if over == "tcp" else socket.SOCK_DGRAM)
    if family == socket.AF_INET6:
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, over == "tcp")
    try:
        listener.bind(("", int(number)))
        if over == "tcp":
            listener.listen(1024)
    except OSError:
        listener.close()
        return None
    return listener


def _read_waiting(source: socket.socket) -> list[tuple[bytes, Any]]:
    waiting = []
    while True:
        try:
            waiting.append(source.recvfrom(_HEADER_BYTES, socket.MSG_DONTWAIT))
        except BlockingIOError:
            return waiting


def _describe_arrivals(packets: socket.socket, first: int) -> Iterator[str]:
    for data, (_, kind, direction, *_) in _read_waiting(packets):
        if direction == socket.PACKET_OUTGOING:
            continue
        if kind == ETH_P_IP and len(data) > 20:
            family, protocol, source, rest = socket.AF_INET, data[9], data[12:16], data[4 * (data[0] & 15) :]
        elif kind == ETH_P_IPV6 and len(data) > _IPV6_HEADER_BYTES:
            family, protocol, source, rest = socket.AF_INET6, data[6], data[8:24], data[_IPV6_HEADER_BYTES:]
        else:
            continue
        if protocol in _PROTOCOLS and len(rest) >= 4:
            from_port, to_port = struct.unpack_from("!HH", rest)
            yield f"arrived {_PROTOCOLS[protocol]}/{to_port} {from_port - first} {socket.inet_ntop(family, source)}"


def _describe_datagrams(listener: socket.socket, port: str, name: str) -> Iterator[str]:
    for data, (address, *_) in _read_waiting(listener):
        check, _, sender = data.partition(b" ")
        if check == name.encode() and sender.isdigit():
            yield f"received {port} {int(sender)}"
            yield f"from {int(sender)} {address}"


def _detach_from_ssh() -> None:
    if os.fork():
        os._exit(0)
    nowhere = os.open(os.devnull, os.O_RDWR)
    for descriptor in range(3):
        os.dup2(nowhere, descriptor)


def watch_ports(name: str, first: int, block: int, ports: list[str]) -> None:
    """Print what this host can observe.  Then wait in the background for `collect_report`."""
    packets = _open_packet_socket(first, block)
    if packets:
        print("sees")
    listeners = {port: listener for port in ports if (listener := _listen_on(port))}
    for port in listeners:
        print("listens", port)
    control = socket.socket(socket.AF_UNIX)
    control.bind(f"\0{name}")
    control.listen(1)
    control.settimeout(_LIFETIME_S)
    print("ready", flush=True)
    _detach_from_ssh()
    collector, _ = control.accept()
    lines = set(_describe_arrivals(packets, first) if packets else ())
    for port, listener in listeners.items():
        if listener.type == socket.SOCK_DGRAM:
            lines.update(_describe_datagrams(listener, port, name))
        listener.close()
    collector.sendall("\n".join([*sorted(lines), "end"]).encode())


def collect_report(name: str) -> None:
    """Print what the watcher saw.  Its ports are free when this returns."""
    with socket.socket(socket.AF_UNIX) as control:
        control.connect(f"\0{name}")
        print(control.makefile().read())


if __name__ == "__main__":
    if sys.argv[1] == "start":
        watch_ports(sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), sys.argv[5:])
    else:
        collect_report(sys.argv[2])
