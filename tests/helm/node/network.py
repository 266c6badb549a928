"""The network of the node: one bridge, and no link to the outside."""

import ipaddress
import os
from pathlib import Path

from commands import shell

IS_IPV6 = os.environ["IP_VERSION"] == "6"
PODS = ipaddress.ip_network("fd00:244::/64" if IS_IPV6 else "10.244.0.0/16")
SERVICES = ipaddress.ip_network("fd00:96::/112" if IS_IPV6 else "10.96.0.0/16")
ADDRESS = str(PODS[1])


def create() -> None:
    if IS_IPV6:
        # An address is unusable while the kernel looks for duplicates.
        Path("/proc/sys/net/ipv6/conf/default/accept_dad").write_text("0")
    Path("/proc/sys/net", "ipv6/conf/all/forwarding" if IS_IPV6 else "ipv4/ip_forward").write_text("1")
    shell("ip link set lo up")
    shell("ip link add pods address 02:00:00:00:00:01 type bridge")
    shell("ip link set pods up")
    shell(f"ip address add {ADDRESS}/{PODS.prefixlen} dev pods")
    shell(f"ip route add {SERVICES} dev pods")
    # `isolate` has mounted these files over those of /etc.
    Path("mask/hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} node\n")
    Path("mask/resolv.conf").write_text(f"nameserver {ADDRESS}\nsearch cluster.local\noptions ndots:5\n")
