# SPDX-License-Identifier: GPL-2.0
"""Names the kernel definitions that pmig repeats or relies on, and whose source differs from all audited versions.

`definitions`, beside this file, has a line `FILE NAME DIGEST…` for each function, struct, enum or macro. A digest
covers its tokens without comments, and is `-` where a kernel lacks it. The exit code is 1 if any is new.
"""

import argparse
import difflib
import functools
import hashlib
import re
import sys
from pathlib import Path

LIST = Path(__file__).with_name("definitions")


@functools.cache
def code_of(path: Path) -> str:
    text = path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""
    return re.sub(r'("(?:\\.|[^"\\\n])*")|/\*.*?\*/|//[^\n]*', r"\1", text, flags=re.DOTALL)


def definition(path: Path, name: str) -> list[str]:
    """Returns the lines of all definitions of a name, in every branch of the preprocessor."""
    body = r"\{(?:[^\n]*\}$|.*?^\})"
    function = rf"^(?:\w[^\n;]*?\b)?{name}\([^;{{]*{body}"
    composite = rf"^(?:struct|enum) {name} {body}"
    macro = rf"^#\s*define\s+{name}\b(?:\\\n|[^\n])*"
    found = re.findall(f"{function}|{composite}|{macro}", code_of(path), flags=re.DOTALL | re.MULTILINE)
    return [line.rstrip() for text in found for line in text.splitlines() if line.strip()]


def digest(lines: list[str]) -> str:
    tokens = re.findall(r"\w+|\S", "\n".join(lines))
    return hashlib.sha256(" ".join(tokens).encode()).hexdigest()[:12] if tokens else "-"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=Path, help="the kernel's source tree")
    parser.add_argument("--diff", type=Path, metavar="AUDITED", help="show the changes since this source tree")
    parser.add_argument("--accept", action="store_true", help="record the digests as audited")
    options = parser.parse_args()
    for tree in filter(None, (options.source, options.diff)):
        if not (tree / "kernel/fork.c").exists():
            parser.error(f"{tree} is no kernel source")

    rows = [line.split() for line in LIST.read_text(encoding="utf-8").splitlines()]
    changed = 0
    for row in rows:
        path, name, *audited = row
        lines = definition(options.source / path, name)
        if digest(lines) in audited:
            continue
        changed += 1
        row.append(digest(lines))
        print(f"{path}: {name} {'has changed' if lines else 'is gone'}")
        if options.diff:
            before = definition(options.diff / path, name)
            print(*list(difflib.unified_diff(before, lines, n=2, lineterm=""))[2:], sep="\n")
    if options.accept:
        LIST.write_text("".join(" ".join(row) + "\n" for row in sorted(rows)), encoding="utf-8")
    return int(changed != 0 and not options.accept)


if __name__ == "__main__":
    sys.exit(main())
