# SPDX-License-Identifier: GPL-2.0
"""Prints the Module.symvers of an unpacked kernel image that was built without CONFIG_MODVERSIONS.

usage: symvers.py VMLINUX
"""

import struct
import sys
from pathlib import Path


def main() -> None:
    image = Path(sys.argv[1]).read_bytes()

    def string(start: int) -> str:
        return image[start : image.index(0, start)].decode()

    table, entry_size, count, names = struct.unpack_from("<40xQ10xHHH", image)
    headers = [struct.unpack_from("<I12xQQQ", image, table + index * entry_size) for index in range(count)]
    sections = {string(headers[names][2] + name): rest for name, *rest in headers}
    if "__kcrctab" in sections:
        sys.exit("error: this kernel has symbol versions")
    strings_address, strings_offset, _ = sections["__ksymtab_strings"]
    for section, kind in [("__ksymtab", "EXPORT_SYMBOL"), ("__ksymtab_gpl", "EXPORT_SYMBOL_GPL")]:
        address, offset, size = sections.get(section, [0, 0, 0])
        # A `struct kernel_symbol` has the offsets of a value, a name and a namespace, each from its own place.
        for start in range(0, size, 12):
            base = address + start - strings_address + strings_offset
            name, namespace = struct.unpack_from("<4xii", image, offset + start)
            print(f"0x00000000\t{string(base + 4 + name)}\tvmlinux\t{kind}\t{string(base + 8 + namespace)}")


if __name__ == "__main__":
    main()
