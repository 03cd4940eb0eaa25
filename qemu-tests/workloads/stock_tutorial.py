#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Types the commands of docs/tutorial.md, and compares what they print with the page.

Numbers and the widths of columns may differ, and a line `…` stands for any lines.
"""

import re
import shutil
import time
from functools import cached_property
from pathlib import Path

from home_harness import PATIENCE, Terminal, ask, login, main, until

PAGE = Path("/root/tutorial.md")
TRANSCRIPT = Path("/root/transcript.md")
# Guests cannot build pmig, so this installs the package that the host has built.
INSTALLER = "bash /root/install-pmig"
PROMPT = r"(root|user)@node([12])[#$] "
STEP = re.compile(rf"^(?P<prompt>{PROMPT})(?P<command>.*)\n(?P<output>(?:(?!```|{PROMPT}).*\n)*)", re.MULTILINE)
JOB = re.compile(r"\[1\] (\d+)")
# These change nothing, and may be typed sooner than a person would. They are repeated until they match.
QUERIES = ("tail ", "uniq ", "pmigctl ps")


def normalized(text: str) -> list[str]:
    """Keeps digits that are part of a word, as in the name of a host."""
    return [" ".join(re.sub(r"\b\d+(\.\d+)*", "N", line).split()) + "\n" for line in text.strip().splitlines()]


def matches(expected: str, printed: str) -> bool:
    pattern = "".join(r"(.*\n)*" if line == "…\n" else re.escape(line) for line in normalized(expected))
    return re.fullmatch(pattern, "".join(normalized(printed))) is not None


class Reader:
    """Follows the page, with the PID and the invitation of this run."""

    def __init__(self) -> None:
        self.pids: dict[str, str] = {}
        self.invitation = "INVITATION"
        self.failures: list[str] = []

    @cached_property
    def terminal(self) -> Terminal:
        return login()

    def enter(self, line: str) -> str:
        self.terminal.type(f"{line}\n")
        printed = self.terminal.expect(r"(?s)\n(.*?)prompt> ")[1].decode()
        return re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]|\r", "", printed).rstrip()

    def execute(self, user: str, host: int, command: str) -> tuple[int, str]:
        if user != "root":
            assert host == 0, "the user is logged in to node1 only"
            printed = self.enter(command)
            return int(self.enter("echo $?").split()[0]), printed
        code, printed = ask("run", host, command.replace("scripts/install", INSTALLER).replace("INVITATION", self.invitation))
        if invited := re.search(r"pmigctl trust join node1 (\S+)", printed):
            self.invitation = invited[1]
        if code == 0 and command.startswith("pmigctl trust"):
            until(host, "ss -Htln sport 7788 | grep -q .")
        return code, printed.replace(self.invitation, "INVITATION")

    def follow(self, step: re.Match[str]) -> str:
        """Returns the step with its real output. An abridged one that matches stays abridged."""
        command = " ".join(self.pids.get(word, word) for word in step["command"].split(" "))
        expected, deadline = step["output"], time.monotonic() + PATIENCE / 3
        while True:
            code, printed = self.execute(step[2], int(step[3]) - 1, command)
            is_right = code == 0 and matches(expected, printed)
            if is_right or not command.startswith(QUERIES) or time.monotonic() > deadline:
                break
            time.sleep(0.5)
        if (shown := JOB.match(expected)) and (real := JOB.match(printed)):
            self.pids[shown[1]] = real[1]
        if not is_right:
            self.failures.append(command)
            print(f"{step['prompt']}{command}: exit {code}\n--- the page\n{expected}--- printed\n{printed}")
        output = expected if is_right and "…\n" in expected else printed
        return f"{step['prompt']}{command}\n{output}".rstrip() + "\n"


def tutorial() -> None:
    page, reader = PAGE.read_text(encoding="utf-8"), Reader()
    blocks = re.findall(r"(?s)```console\n(.*?)```", page)
    assert blocks and all(STEP.match(block) for block in blocks), "each console block must begin with a prompt"
    for name, program in re.findall(r"(?s)save this program as `(.*?)`.*?```python\n(.*?)```", page):
        path = Path("/home/user", name)
        path.write_text(program)
        shutil.chown(path, "user", "user")
    with TRANSCRIPT.open("w", encoding="utf-8") as transcript:
        end = 0
        for step in STEP.finditer(page):
            transcript.write(page[end : step.start()] + reader.follow(step))
            end = step.end()
        transcript.write(page[end:])
    reader.terminal.close()
    assert not reader.failures, f"not as in the tutorial: {reader.failures}"
    counts = [int(line.split()[0]) for line in Path("/home/user/count.log").read_text().splitlines()]
    assert counts == list(range(1, len(counts) + 1)), counts


if __name__ == "__main__":
    main({"tutorial": tutorial})
