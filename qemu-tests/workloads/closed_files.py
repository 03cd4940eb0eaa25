#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""Files that are not open when the program comes back to a host where it has left them. dir=PATH. Two files are open at first.
When LOG.away exists, "doomed" is deleted, and "kept" is closed and opened again for each line that is written."""

import os

from check import Check


def main():
    check = Check("closed_files")
    directory = check.option("dir", "/root/f2-returns")
    os.makedirs(directory, exist_ok=True)
    kept, doomed = (os.path.join(directory, name) for name in ("kept", "doomed"))
    away = check.log + ".away"
    if os.path.exists(away):
        os.unlink(away)
    file, other = open(kept, "w"), open(doomed, "w")  # noqa: SIM115 (they stay open across migrations)
    other.write("what was done and undone")
    other.flush()
    check.ready()
    lines = 0
    over = False
    while not over:
        if file and os.path.exists(away):
            file.close()
            other.close()
            os.unlink(doomed)
            file = None
            check.say("AWAY")
        if file:
            print(lines, file=file, flush=True)
        else:
            with open(kept, "a") as again:
                print(lines, file=again)
            check.true(not os.path.exists(doomed), "the deleted file is there again")
        lines += 1
        over = check.turn()
    with open(kept) as again:
        check.equal("lines", again.read(), "".join(f"{line}\n" for line in range(lines)))
    check.done(lines)


main()
