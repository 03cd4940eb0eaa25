# SPDX-License-Identifier: GPL-2.0
"""A Landlock domain with rules for a directory, a file and a deleted file in top=DIRECTORY, none of which is open."""

import os

import landlock
from check import Check

check = Check("landlock_paths")
check.beating = 0
top = check.option("top", "")
paths = [f"{top}/directory", f"{top}/file", f"{top}/deleted"]
landlock.restrict(dict.fromkeys(paths, landlock.READ_FILE), fs=landlock.READ_FILE)
os.unlink(f"{top}/deleted")
check.ready()
while not check.turn():
    pass
for name, expected in {"directory/file": True, "file": True, "deleted": False}.items():
    try:
        os.close(os.open(f"{top}/{name}", os.O_RDONLY))
        is_allowed = True
    except PermissionError:
        is_allowed = False
    check.equal(f"whether {name} may be read", is_allowed, expected)
check.done(1)
