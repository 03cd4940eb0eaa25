#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A user of node2 has an enabled `systemctl --user` service. This script is on node1."""

import json

from home_harness import ask, main, refusals_of, run, until, write
from stock_maintenance import SERVER, reboot

SPARE = 0
NAME = "user@1000/counter.service"
AS_USER = "runuser -u user -- env XDG_RUNTIME_DIR=/run/user/1000"
CONTROL = f"{AS_USER} systemctl --user"
UNIT_FILE = "/home/user/.config/systemd/user/counter.service"
COUNTS = "/home/user/.local/state/counter/counts"
UNIT = """[Service]
Type=notify
ExecStart=/usr/bin/python3 %h/bin/counter.py
ExecReload=/usr/bin/kill -HUP $MAINPID
Restart=always
WatchdogSec=1h
StateDirectory=counter
[Install]
WantedBy=default.target
"""
# At each reload it appends to a file that is otherwise closed, and tells its manager through a socket that stays connected.
PROGRAM = """import itertools, os, signal, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
manager.connect(os.environ["NOTIFY_SOCKET"])
manager.send(b"READY=1")
for count in itertools.count(1):
    signal.sigwait([signal.SIGHUP])
    with open(os.environ["STATE_DIRECTORY"] + "/counts", "a") as file:
        print(count, file=file)
    manager.send(b"STATUS=%d" % count)
"""


def install() -> None:
    run(SERVER, f"loginctl enable-linger user && systemctl start user@1000 && {AS_USER} mkdir -p ~user/bin ~user/.config/systemd/user")
    write(SERVER, UNIT_FILE, UNIT)
    write(SERVER, "/home/user/bin/counter.py", PROGRAM)
    run(SERVER, f"chown -R user: ~user && {CONTROL} enable --now counter")


def shows(name: str, value: object) -> str:
    return f'test "$({CONTROL} show --value -p {name} counter)" = {value}'


def counts(host: int, count: int) -> None:
    """It has never been restarted, has all its data, and is its unit's main process with the unit's own settings."""
    until(host, shows("Restart", "always"))
    run(host, f"{CONTROL} reload counter")
    until(host, shows("StatusText", count))
    assert run(host, f"cat {COUNTS}").split() == [str(number + 1) for number in range(count)]
    run(host, f"{shows('WatchdogUSec', '1h')} && {CONTROL} is-enabled counter")


def is_fenced(host: int) -> None:
    run(host, f"systemctl start user@1000 && {CONTROL} start counter && {shows('ConditionResult', 'no')} && ! pgrep -u user python3")


def refusals(command: str) -> dict[str, str]:
    code, text = ask("run", SERVER, f"{command} --json 2>/dev/null")
    assert code == 4, (code, text)
    answer = json.loads(text)
    assert "error" in answer, answer
    return {refusal["code"]: refusal["object"] for refusal in refusals_of(answer)}


def maintenance() -> None:
    install()
    counts(SERVER, 1)
    assert "loginctl enable-linger user" in refusals("pmigctl migrate --dry-run counter.service node1")["service-condition"]
    run(SPARE, "loginctl enable-linger user")
    assert "moved" in run(SERVER, "pmigctl drain --temporary --to node1")
    counts(SPARE, 2)
    reboot()
    is_fenced(SERVER)
    run(SERVER, "pmigctl undrain --recall")
    counts(SERVER, 3)
    until(SPARE, "! find /etc/systemd /run/systemd/system /run/user/1000/systemd ~user -path '*counter*' | grep .")

    run(SERVER, f"pmigctl migrate {NAME} node1")
    is_fenced(SERVER)
    counts(SPARE, 4)
    run(SPARE, f"{CONTROL} kill --signal KILL counter")
    until(SPARE, f"{shows('NRestarts', 1)} && {CONTROL} is-active counter")


def checkpoint() -> None:
    install()
    counts(SERVER, 1)
    assert refusals(f"{AS_USER} pmigctl checkpoint --stop counter.service /var/tmp/own.pmig")["user-service"] == NAME
    run(SERVER, f"sed -i s/=always/=on-failure/ {UNIT_FILE} && {CONTROL} daemon-reload")
    save = f"pmigctl checkpoint --stop {NAME} /var/tmp/counter.pmig"
    assert refusals(save) == {"exit-status-lost": f"{NAME} (Restart=)"}
    run(SERVER, f"sed -i s/=on-failure/=always/ {UNIT_FILE} && {CONTROL} daemon-reload && {save} && systemctl restart user@1000")
    is_fenced(SERVER)
    run(SERVER, "pmigctl restore /var/tmp/counter.pmig")
    counts(SERVER, 2)
    run(SERVER, f"sed -i '/^Type=/a ExecStartPost=/usr/bin/setsid --fork sleep infinity' {UNIT_FILE}")
    run(SERVER, f"{CONTROL} daemon-reload && {CONTROL} restart counter")
    assert "its other processes" in refusals(f"pmigctl checkpoint --stop {NAME} /var/tmp/two.pmig")["exit-status-lost"]


if __name__ == "__main__":
    main({scenario.__name__: scenario for scenario in (maintenance, checkpoint)})
