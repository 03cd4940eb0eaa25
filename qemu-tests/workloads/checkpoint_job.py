#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A job whose output depends on all its memory and all its past, and on nothing else. It exits with 7.

checkpoint_job.py END [MIB]    END is a number of steps, or a file at whose creation it ends
"""

import os
import random
import sys
import time
import zlib

PAGE = 4096
end, size = sys.argv[1], int((sys.argv[2:] or [1])[0]) << 20
dice = random.Random(1)
memory, step, state = bytearray(dice.randbytes(size)), 0, 0
while step < int(end) if end.isdigit() else not os.path.exists(end):
    start = dice.randrange(0, size, PAGE)
    step, state = step + 1, zlib.crc32(memory[start : start + PAGE], state)
    memory[start : start + 4] = state.to_bytes(4)
    print("step", step, state, flush=True)
    if not end.isdigit():
        time.sleep(0.2)
print("result", zlib.crc32(memory), flush=True)
sys.exit(7)
