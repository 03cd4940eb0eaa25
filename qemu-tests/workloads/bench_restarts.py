#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""For src/bin/bench/services.rs: the longest wait of a client on the service's first host, in a migration and in a restart.

The client connects anew for each request, and tries again if it is refused.
"""

import json
import socket
import struct
import threading
import time
from collections.abc import Callable
from functools import partial

from home_harness import PATIENCE, free_ports, main, run, wait_for

PHP_SCRIPT = "/usr/local/lib/answer.php"
PHP_SOURCE = '<?php echo "answer ", 6 * 7;'
REQUEST_INTERVAL = 0.01


def exchange(address: str | int, *requests: bytes) -> bytes:
    """Sends each request after the answer to the last, to a socket file or a port. Returns the last answer."""
    with socket.socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET) as server:
        server.settimeout(PATIENCE)
        server.connect(address if isinstance(address, str) else ("127.0.0.1", address))
        for request in requests:
            server.sendall(request)
            answer = server.recv(65536)
        return answer


def ask_php() -> bool:
    def record(kind: int, body: bytes) -> bytes:
        return struct.pack(">BBHHxx", 1, kind, 1, len(body)) + body

    variables = {b"REQUEST_METHOD": b"GET", b"SCRIPT_FILENAME": PHP_SCRIPT.encode()}
    parameters = b"".join(bytes([len(name), len(value)]) + name + value for name, value in variables.items())
    begin, params, stdin = 1, 4, 5
    request = record(begin, struct.pack(">H6x", 1)) + record(params, parameters) + record(params, b"") + record(stdin, b"")
    return b"answer 42" in exchange("/run/php/php8.4-fpm.sock", request)


def ask_mariadb() -> bool:
    def packet(sequence: int, body: bytes) -> bytes:
        return struct.pack("<I", sequence << 24 | len(body)) + body

    # CLIENT_PROTOCOL_41 | CLIENT_SECURE_CONNECTION | CLIENT_LONG_PASSWORD, and a user without a password.
    login = packet(1, struct.pack("<IIB23x", 0x8201, 1 << 20, 8) + b"client\0\0")
    return b"answer 42" in exchange(3306, b"", login, packet(0, b"\x03select concat('answer ', 6 * 7)"))


def ask_tomcat() -> bool:
    return exchange(8080, b"GET / HTTP/1.0\r\n\r\n").startswith(b"HTTP/1.1 200")


def longest_wait(ask: Callable[[], bool], command: str) -> float:
    """Returns the longest time between two answers while `command` runs on the first host."""
    answers: list[float] = []
    is_over = threading.Event()

    def keep_asking() -> None:
        while not is_over.wait(REQUEST_INTERVAL):
            try:
                if ask():
                    answers.append(time.monotonic())
            except (ConnectionError, FileNotFoundError):
                continue

    client = threading.Thread(target=keep_asking, daemon=True)
    client.start()
    wait_for(lambda: len(answers) >= 20, "the first answers")
    first = len(answers) - 1
    output = run(0, command)
    last = len(answers)
    wait_for(lambda: len(answers) >= last + 20, "further answers")
    is_over.set()
    client.join()
    wait, since = max((later - earlier, earlier) for earlier, later in zip(answers[first:], answers[first + 1 :], strict=False))
    print(f"RESULT {wait:.3f} s, from {since - answers[first]:.3f} s into {command}:", " ".join(output.split()))
    return wait


def compare(unit: str, ask: Callable[[], bool], setup: str, runs: int) -> None:
    for host in (0, 1):
        run(host, f"echo '{PHP_SOURCE}' >{PHP_SCRIPT}")
    run(0, f"systemctl start {unit}; {setup}")
    pairs = []
    for _ in range(runs):
        migrated = longest_wait(ask, f"pmigctl migrate -v {unit}.service node2")
        run(1, f"pmigctl migrate {unit}.service node1")
        pairs.append((migrated, longest_wait(ask, f"systemctl restart {unit}")))
    run(0, f"systemctl stop {unit}")
    for host in (0, 1):
        free_ports(host, f"{unit}.service")
    print("PAIRS", json.dumps(pairs))


if __name__ == "__main__":
    main(
        {
            "php-fpm": partial(compare, "php8.4-fpm", ask_php, ""),
            "MariaDB": partial(compare, "mariadb", ask_mariadb, "mariadb -e 'create user client@localhost'"),
            "Tomcat": partial(compare, "tomcat10", ask_tomcat, ""),
        }
    )
