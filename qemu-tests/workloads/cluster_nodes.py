#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator who names no hosts."""

import re
import socket
from urllib.request import urlopen

from cluster_harness import (
    configure,
    ctl,
    decisions,
    offers,
    poll,
    wait_for_cluster,
    wait_for_states,
)
from home_harness import NOBODY, TOOL, ask, main, run, start_orphan, until


def gossip():
    configure(0, 'metrics = "[::1]:9788"')
    configure(1, 'labels = ["gpu", "rack=2"]')
    wait_for_cluster()
    poll(lambda: offers(2)["node2"]["labels"] == ["gpu", "rack=2"], "the labels")
    own = offers(2)["node2"]
    assert (own["kernel"], own["cpus"]) == (run(1, "uname -r"), 2) and "sse4_2" in own["cpu_features"], own
    assert own["memory_bytes"] > own["available_bytes"] > 100 << 20, own
    assert re.search(r"^node2 +ready .* gpu,rack=2 ", run(0, f"{' '.join(NOBODY)} {TOOL} nodes"), re.MULTILINE)
    assert "ready" in run(0, f"{TOOL} nodes ::1")

    ask("cut", 2)
    wait_for_states(0, "ready", "ready", "down")
    assert ask("run", 0, f"{TOOL} nodes")[0] == 6
    with socket.create_connection(("::1", 9788)):
        text = urlopen("http://[::1]:9788/metrics").read().decode()
    assert "\npmig_nodes_up 2\n" in text and "\npmig_nodes_down 1\n" in text and 'total{outcome="left"} 0\n' in text, text
    ask("restore", 2)
    wait_for_cluster()

    # The host through which they joined is not needed any more.
    for verb, hosts in (("kill", (0, 1, 2)), ("start", (1, 2))):
        for host in hosts:
            ask(verb, host)
    wait_for_states(1, "ready", "ready")
    ask("start", 0)
    wait_for_cluster()

    run(0, f"{TOOL} trust revoke node3")
    wait_for_states(1, "ready", "ready", "down")
    assert ctl(2, "nodes node2")["nodes"][0]["error"]["code"] == "certificate-revoked"
    token = run(0, f"{TOOL} trust invite").split()[-1]
    run(2, f"rm -r /etc/pmig/trust && {TOOL} trust join node1 {token} --name new")
    wait_for_states(1, "ready", "ready", "ready", "down")


def placement():
    configure(1, 'labels = ["gpu"]')
    wait_for_cluster()
    busy = [start_orphan(1, "taskset 1 nice sha1sum /dev/zero") for _ in range(5)]
    poll(lambda: (one := offers(0)["node2"])["load"] >= 5 and one["labels"], "the load")
    for host in (0, 1):
        run(host, "cp -p /bin/sleep /usr/local/bin/rare")
    first, second, rare, *rest = (start_orphan(0, f"{name} 999") for name in ("sleep", "sleep", "rare", "sleep", "sleep"))
    best, other = ctl(0, f"explain --to-best {first}")["hosts"]
    assert best["node"] == "node3" and other["cost"]["cpu"] > 2.4 > best["cost"]["total"], (best, other)
    text = run(0, f"{TOOL} explain --to-best {rare}")
    assert re.search(r"\nnode2 +\d.* on 2 CPUs.*\nnode3 +- .*/usr/local/bin/rare", text), text
    error = ctl(0, f"migrate {first} --to-best --where tpu")["error"]
    assert error["code"] == "no-destination" and "node2: no label tpu" in error["message"], error
    for words, host in ((first, "node3"), (f"{second} --where gpu", "node2"), (rare, "node2")):
        report = ctl(0, f"migrate --to-best {words}")
        assert report.get("destination") == f"{host}:7788", report
    report = ctl(0, f"drain --pid {rest[0]} --pid {rest[1]}")
    assert [one["destination"] for one in report["processes"]] == ["node3:7788"] * 2, report
    assert [one["reason"].split(":")[0] for one in decisions(0)] == ["to-best"] * 4 + ["drain"] * 2

    configure(0, "[users]", 'nobody = ["node2"]', "[peers.node2]", 'users = ["nobody"]')
    assert "node2: [peers] restricts" in ctl(0, f"migrate --to-best --where gpu {start_orphan(0, 'sleep 997')}")["error"]["message"]
    own = start_orphan(0, f"{' '.join(NOBODY)} sleep 998")
    until(0, f"grep -qx sleep /proc/{own}/comm")
    assert "runs on node2" in run(0, f"{' '.join(NOBODY)} {TOOL} migrate --to-best {own}")
    assert re.fullmatch(r"PID.*\n\d+ +nobody +node1 +node2 .* sleep 998", run(2, f"{' '.join(NOBODY)} {TOOL} ps"))
    run(1, f"kill {' '.join(map(str, busy))}")

    ask("kill", 2)
    ask("start", 2)
    run(2, f"{TOOL} migrate {first} node2")
    wait_for_cluster()
    moved = {one["pid"]: (one["home"], one["host"], one["moves"]) for one in ctl(0, "ps")["processes"]}
    assert len(moved) == 6 and moved[first] == ("node1", "node2", 2) and moved[rest[0]] == ("node1", "node3", 1), moved
    run(0, f"tmux -u new -d -x 100 -y 24 {TOOL} top")
    until(0, f'test $(tmux capture-pane -p | grep -cE "node. +ready|{first} +root +node1 +node2") = 4')
    run(0, "tmux send q")
    until(0, "! tmux ls")
    for host in (0, 1):
        run(host, "rm /usr/local/bin/rare")


main({"gossip": gossip, "placement": placement})
