#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""make with several jobs and gcc: no job fails or is done twice, and the program that comes out is right."""

import os
import shutil
import subprocess
import sys
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check import Check  # noqa: E402

FILES = 2
MODULUS = 1000003

MAKEFILE = """
OBJECTS := $(addsuffix .o,$(basename $(wildcard part*.c)))
all: program whole
program: main.c $(OBJECTS)
	@echo $@ >>jobs
	gcc -o $@ $^
# The objects of this one wait in /tmp, closed, until all are compiled.
whole: $(wildcard *.c)
	@echo $@ >>jobs
	gcc -o $@ $^
%.o: %.c
	@echo $@ >>jobs
	gcc -c -o $@ $<
"""

check = Check("make_jobs")
directory = check.log + ".d"
jobs = f"{directory}/jobs"
os.environ.update(PMIG_CASE=check.log)


def source(number, turn):
    table = ", ".join(str((number * 31 + turn * 17 + k * k) % 251) for k in range(200))
    functions = "".join(
        f"static unsigned f{k}(unsigned x) {{ for (int i = 0; i < {k + 3}; i++)"
        f" x = (x * {number + k + 2}u + table[(x + i) % 200]) % {MODULUS}u; return x; }}\n"
        for k in range(12)
    )
    calls = "".join(f"\tx = f{k}(x);\n" for k in range(12))
    return (
        f"static const unsigned table[200] = {{ {table} }};\n{functions}"
        f"unsigned part{number}(unsigned x)\n{{\n{calls}\treturn x;\n}}\n"
    )


def expected(turn):
    x = 1
    for number in range(FILES):
        table = [(number * 31 + turn * 17 + k * k) % 251 for k in range(200)]
        for k in range(12):
            for i in range(k + 3):
                x = (x * (number + k + 2) + table[(x + i) % 200]) % MODULUS
    return f"{x}\n"


def prepare(turn):
    shutil.rmtree(directory, ignore_errors=True)
    os.mkdir(directory)
    for number in range(FILES):
        write(f"part{number}.c", source(number, turn))
    declarations = "".join(f"unsigned part{number}(unsigned);\n" for number in range(FILES))
    calls = "".join(f"\tx = part{number}(x);\n" for number in range(FILES))
    write(
        "main.c",
        f'#include <stdio.h>\n{declarations}int main(void)\n{{\n\tunsigned x = 1;\n{calls}\tprintf("%u\\n", x);\n}}\n',
    )
    write("Makefile", MAKEFILE)
    write("jobs", "")


def write(name, text):
    with open(f"{directory}/{name}", "w", encoding="ascii") as file:
        file.write(text)


turns = 0
while True:
    prepare(turns)
    make = subprocess.Popen(["make", "-j4"], cwd=directory, stdout=subprocess.DEVNULL)
    done = 0
    while make.poll() is None:
        # A heartbeat is a job that has begun.
        now = os.stat(jobs).st_size
        if now > done:
            check.finished()
        done = now
        if not turns and done and check.starter is not None:
            check.ready()
        time.sleep(check.pause)
    check.equal("exit status of make", make.returncode, 0)
    with open(jobs, encoding="ascii") as file:
        begun = sorted(file.read().split())
    wanted = sorted(["program", "whole"] + [f"part{number}.o" for number in range(FILES)])
    check.equal("jobs", begun, wanted)
    for program in ("program", "whole"):
        output = subprocess.run([f"{directory}/{program}"], stdout=subprocess.PIPE, check=True).stdout
        check.equal("what the program prints", output.decode(), expected(turns))
    check.equal("temporary files", [name for name in os.listdir("/tmp") if name.startswith("cc")], [])
    turns += 1
    if check.finished():
        break
check.done(turns)
