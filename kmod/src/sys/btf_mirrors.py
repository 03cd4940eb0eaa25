# SPDX-License-Identifier: GPL-2.0
"""Prints Rust mirrors of kernel types, generated from the BTF of the kernel that the module is built for.

usage: btf_mirrors.py VMLINUX TYPES KERNEL-BINDINGS

To add a mirror, add the line `struct NAME` to TYPES (`btf_types`, beside this file) and use `sys::btf::NAME`.
The line `enum ENUMERATOR` gives all constants of the enum that has this enumerator.
The line `layout NAME` asserts that `kernel::bindings` has the right layout for a struct, which bindgen does not ensure.

| In C                                | In Rust, with `p: *mut NAME`                                       |
|-------------------------------------|--------------------------------------------------------------------|
| member, also of an anonymous struct | `(*p).member`; a Rust keyword gets a trailing `_`                  |
| member of a union, anonymous or not | `NAME::member(p)`, a pointer to it                                 |
| bitfield                            | `NAME::member(p)`, `NAME::set_member(p, v)`, `NAME::MEMBER_BITS`   |
| flexible array                      | `[T; 0]`                                                           |
| embedded struct or union            | that of `kernel::bindings` if it is complete there, or a mirror    |
| pointer to a struct                 | to the listed mirror, else to `kernel::bindings`, else to `c_void` |
| typedef, enum                       | the underlying type; `long` is `isize`, as in `kernel::ffi`        |

Every size and field offset is asserted at compile time. A type that the kernel's configuration lacks is left out, so
its users need a `#[cfg(CONFIG_…)]`. BTF does not record `__aligned`: a mirror has the natural alignment of its members.
"""

import re
import struct
import sys
import zlib
from collections.abc import Iterator
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple


class Kind(IntEnum):
    """`BTF_KIND_*` of include/uapi/linux/btf.h."""

    VOID = 0
    INT = 1
    PTR = 2
    ARRAY = 3
    STRUCT = 4
    UNION = 5
    ENUM = 6
    FWD = 7
    TYPEDEF = 8
    VOLATILE = 9
    CONST = 10
    RESTRICT = 11
    FUNC = 12
    FUNC_PROTO = 13
    VAR = 14
    DATASEC = 15
    FLOAT = 16
    DECL_TAG = 17
    TYPE_TAG = 18
    ENUM64 = 19


# Bytes that follow a `struct btf_type`: once, and for each of its `vlen` items.
TRAILER: dict[int, int] = {Kind.INT: 4, Kind.ARRAY: 12, Kind.VAR: 4, Kind.DECL_TAG: 4}
ITEM: dict[int, int] = {
    Kind.STRUCT: 12,
    Kind.UNION: 12,
    Kind.ENUM: 8,
    Kind.FUNC_PROTO: 8,
    Kind.DATASEC: 12,
    Kind.ENUM64: 12,
}
ALIASES = (Kind.TYPEDEF, Kind.VOLATILE, Kind.CONST, Kind.RESTRICT, Kind.TYPE_TAG)
COMPOSITES = (Kind.STRUCT, Kind.UNION)
ENUMS = (Kind.ENUM, Kind.ENUM64)
INT_SIGNED = 1 << 24
INT_BOOL = 4 << 24
POINTER_SIZE = 8
# Members that a later kernel has renamed, by type and old name. Mirrors have the new name for all kernels.
RENAMED: dict[tuple[str, str], str] = {
    ("landlock_domain", "handled_masks"): "layers",
    ("landlock_file_security", "fown_domain"): "fown_subject",
    ("landlock_ruleset", "access_masks"): "layers",
}
KEYWORD = re.compile(
    "abstract|as|async|await|become|box|crate|dyn|final|fn|gen|impl|in|let|loop|macro|match|mod|move|mut|override|priv"
    "|pub|ref|self|super|trait|try|type|unsafe|unsized|use|virtual|where|yield"
)


class Type(NamedTuple):
    """A `struct btf_type`."""

    name: str
    kind: int
    vlen: int
    kind_flag: bool
    size_or_type: int
    trailer: int  # Offset of what follows it in the section.


class Member(NamedTuple):
    """A named member, with its offset from the start of the outermost type."""

    name: str
    type_id: int
    bit_offset: int
    bit_width: int  # 0 unless it is a bitfield.
    in_union: bool


def btf_section(path: Path) -> bytes:
    """Returns the .BTF section of an ELF64 file, or a file that is only that."""
    with path.open("rb") as elf:
        if elf.read(4) != b"\x7fELF":
            return path.read_bytes()

        def read(offset: int, size: int) -> bytes:
            elf.seek(offset)
            return elf.read(size)

        shoff, shentsize, shnum, shstrndx = struct.unpack("<40xQ10xHHH", read(0, 64))
        sections = [struct.unpack("<I20xQQ", read(shoff + index * shentsize, 40)) for index in range(shnum)]
        names = read(*sections[shstrndx][1:])
        for name, offset, size in sections:
            if names.startswith(b".BTF\0", name):
                return read(offset, size)
    sys.exit(f"{path}: no .BTF section; the kernel needs CONFIG_DEBUG_INFO_BTF")


class Btf:
    """The types of a .BTF section, by ID."""

    def __init__(self, data: bytes) -> None:
        header_size, type_offset, type_size, string_offset = struct.unpack_from("<4I", data, 4)
        self.data = data
        self.strings: int = header_size + string_offset
        self.types = [Type("", Kind.VOID, 0, False, 0, 0)]
        offset = header_size + type_offset
        end = offset + type_size
        known = frozenset(Kind)
        while offset < end:
            name, info, size_or_type = struct.unpack_from("<3I", data, offset)
            offset += 12
            kind, vlen = info >> 24 & 0x7F, info & 0xFFFFFF
            if kind not in known:
                sys.exit(f"unknown BTF kind {kind}")
            self.types.append(Type(self.string(name), kind, vlen, bool(info >> 31), size_or_type, offset))
            offset += TRAILER.get(kind, 0) + ITEM.get(kind, 0) * vlen

    def string(self, offset: int) -> str:
        start = self.strings + offset
        return self.data[start : self.data.index(0, start)].decode()

    def resolve(self, type_id: int) -> Type:
        """Skips typedefs and qualifiers. An anonymous type takes the name of its typedef."""
        found, typedef = self.types[type_id], ""
        while found.kind in ALIASES:
            if found.kind == Kind.TYPEDEF:
                typedef = found.name
            found = self.types[found.size_or_type]
        return found._replace(name=found.name or typedef)

    def is_const(self, type_id: int) -> bool:
        found = self.types[type_id]
        return found.kind == Kind.CONST or (found.kind in ALIASES and self.is_const(found.size_or_type))

    def array(self, array: Type) -> tuple[int, int]:
        """Returns the element type and the length."""
        element, _index, length = struct.unpack_from("<3I", self.data, array.trailer)
        return element, length

    def members(self, parent: Type, base: int = 0, in_union: bool = False) -> Iterator[Member]:
        """Yields the members, with those of anonymous structs and unions in their place."""
        in_union = in_union or parent.kind == Kind.UNION
        for index in range(parent.vlen):
            name, type_id, offset = struct.unpack_from("<3I", self.data, parent.trailer + 12 * index)
            width, offset = divmod(offset, 1 << 24) if parent.kind_flag else (0, offset)
            if name:
                yield Member(self.string(name), type_id, base + offset, width, in_union)
            elif (inner := self.resolve(type_id)).kind in COMPOSITES:
                yield from self.members(inner, base + offset, in_union)

    def enumerators(self, enum: Type) -> Iterator[tuple[str, int]]:
        size = ITEM[enum.kind]
        for offset in range(enum.trailer, enum.trailer + size * enum.vlen, size):
            (name,) = struct.unpack_from("<I", self.data, offset)
            value = int.from_bytes(self.data[offset + 4 : offset + size], "little", signed=enum.kind_flag)
            yield self.string(name), value

    def size(self, type_id: int) -> int:
        found = self.resolve(type_id)
        if found.kind == Kind.ARRAY:
            element, length = self.array(found)
            return self.size(element) * length
        return POINTER_SIZE if found.kind == Kind.PTR else found.size_or_type

    def alignment(self, type_id: int) -> int:
        found = self.resolve(type_id)
        if found.kind == Kind.ARRAY:
            return self.alignment(self.array(found)[0])
        if found.kind in COMPOSITES:
            return self.composite_alignment(found) or 1
        return self.size(type_id)

    def composite_alignment(self, composite: Type) -> int | None:
        """Returns the natural alignment, or None if the layout shows that the type is packed."""
        largest = 1
        for member in self.members(composite):
            alignment = self.alignment(member.type_id)
            if not member.bit_width and member.bit_offset % (8 * alignment):
                return None
            largest = max(largest, alignment)
        return None if composite.size_or_type % largest else largest

    def scalar(self, scalar: Type) -> str:
        """Returns the Rust type of an integer or enum."""
        signed = scalar.kind_flag
        if scalar.kind == Kind.INT:
            (encoding,) = struct.unpack_from("<I", self.data, scalar.trailer)
            if encoding & INT_BOOL:
                return "bool"
            signed = bool(encoding & INT_SIGNED)
        is_long = scalar.kind == Kind.INT and scalar.name.split().count("long") == 1
        return ("i" if signed else "u") + ("size" if is_long else str(8 * scalar.size_or_type))


def identifier(name: str) -> str:
    return f"{name}_" if KEYWORD.fullmatch(name) else name


class Generator:
    """Prints mirrors, and those of the types that they embed."""

    def __init__(self, btf: Btf, listed: set[str], bindings: str) -> None:
        self.btf = btf
        self.listed = listed
        self.printed: dict[str, Type] = {}
        # The structs and unions of `kernel::bindings`, and whether each is more than a forward declaration.
        pattern = r"pub (?:struct|union) (\w+)\s*\{\s*(_unused|pub _address)?"
        self.is_complete = {name: not opaque for name, opaque in re.findall(pattern, bindings)}

    def rust_type(self, type_id: int, fallback_name: str) -> str:
        """Returns the type of a member. `fallback_name` is for the mirror of a type that has no name."""
        found = self.btf.resolve(type_id)
        if found.kind == Kind.PTR:
            mutability = "const" if self.btf.is_const(found.size_or_type) else "mut"
            return f"*{mutability} {self.pointee(found.size_or_type)}"
        if found.kind == Kind.ARRAY:
            element, length = self.btf.array(found)
            return f"[{self.rust_type(element, fallback_name)}; {length}]"
        if found.kind == Kind.INT or found.kind in ENUMS:
            return self.btf.scalar(found)
        if found.kind not in COMPOSITES:
            sys.exit(f"{fallback_name}: a member of kind {Kind(found.kind).name} is not supported")
        if found.name not in self.listed and self.is_complete.get(found.name):
            return f"bindings::{found.name}"
        return self.mirror(found._replace(name=found.name or fallback_name))

    def pointee(self, type_id: int) -> str:
        found = self.btf.resolve(type_id)
        if found.kind in (Kind.PTR, Kind.INT, *ENUMS):
            return self.rust_type(type_id, "")
        if found.kind in (Kind.FWD, *COMPOSITES):
            if found.name in self.listed:
                return identifier(found.name)
            if found.name in self.is_complete:
                return f"bindings::{found.name}"
        return "c_void"

    def layout(self, composite: Type) -> tuple[int, list[tuple[str, int, int]]]:
        members = self.btf.members(composite)
        return composite.size_or_type, [(one.name, one.bit_offset, one.bit_width) for one in members]

    def mirror(self, composite: Type) -> str:
        """Prints the mirror of a struct or union, once, and returns its name."""
        name, size = identifier(composite.name), composite.size_or_type
        if name in self.printed:
            if self.layout(self.printed[name]) != self.layout(composite):
                sys.exit(f"the kernel has two different types named {name}")
            return name
        self.printed[name] = composite

        alignment = self.btf.composite_alignment(composite)
        fields = [f"_align: [u{8 * alignment}; 0],"] if alignment else []
        methods = []
        assertions = [f"assert!(size_of::<{name}>() == {size});"]
        end = 0

        def pad_to(offset: int) -> None:
            # Also the storage of unions and bitfields.
            if offset > end:
                fields.append(f"_bytes_{end}: [MaybeUninit<u8>; {offset - end}],")

        for found in self.btf.members(composite):
            member = found._replace(name=RENAMED.get((composite.name, found.name), found.name))
            field, offset = identifier(member.name), member.bit_offset // 8
            rust_type = self.rust_type(member.type_id, f"{composite.name}_{member.name}")
            if member.bit_width:
                methods += bitfield_methods(member, rust_type)
            elif member.in_union:
                methods.append(
                    f"pub fn {field}(this: *const Self) -> *mut {rust_type} "
                    f"{{ this.wrapping_byte_add({offset}).cast_mut().cast() }}"
                )
                assertions.append(f"assert!(size_of::<{rust_type}>() == {self.btf.size(member.type_id)});")
            else:
                pad_to(offset)
                fields.append(f"pub {field}: {rust_type},")
                assertions.append(f"assert!(offset_of!({name}, {field}) == {offset});")
                end = offset + self.btf.size(member.type_id)
        pad_to(size)

        print_block(f"#[repr({'C' if alignment else 'C, packed'})]\npub struct {name} {{", fields, "}")
        if methods:
            print_block(f"impl {name} {{", methods, "}")
        print_block("const _: () = {", assertions, "};")
        return name


def bitfield_methods(member: Member, rust_type: str) -> list[str]:
    bits = f"{member.name.upper()}_BITS"
    value = f"read_bits(this.cast(), Self::{bits})"
    if rust_type == "bool":
        value += " != 0"
    elif rust_type.startswith("i"):
        unused = 64 - member.bit_width
        value = f"(({value} << {unused}) as i64 >> {unused}) as {rust_type}"
    else:
        value += f" as {rust_type}"
    store = f"write_bits(this.cast(), Self::{bits}, value as u64)"
    return [
        f"pub const {bits}: Range<usize> = {member.bit_offset}..{member.bit_offset + member.bit_width};",
        f"pub unsafe fn {identifier(member.name)}(this: *const Self) -> {rust_type} {{ {value} }}",
        f"pub unsafe fn set_{member.name}(this: *mut Self, value: {rust_type}) {{ {store} }}",
    ]


def print_block(head: str, lines: list[str], tail: str) -> None:
    print("", head, *(f"    {line}" for line in lines), tail, sep="\n")


def assert_layouts(btf: Btf, names: set[str], bindings: str) -> None:
    """Prints assertions of the size and the field offsets of these structs of `kernel::bindings`."""
    bodies = dict(re.findall(r"pub struct (\w+)\s*\{(?!\s*(?:_unused|pub _address))([^}]*)", bindings))
    for one in btf.types:
        if one.kind == Kind.STRUCT and one.name in names and one.name in bodies:
            name, fields = f"bindings::{one.name}", set(re.findall(r"pub (\w+)\s*:", bodies[one.name]))
            members = [member for member in btf.members(one) if member.name in fields]
            lines = [f"assert!(offset_of!({name}, {own.name}) == {own.bit_offset // 8});" for own in members]
            print_block("const _: () = {", [*lines, f"assert!(size_of::<{name}>() == {one.size_or_type});"], "};")


def read_list(path: Path) -> dict[str, set[str]]:
    """Returns the wanted names by keyword."""
    wanted: dict[str, set[str]] = {"struct": set(), "enum": set(), "layout": set()}
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
        words = line.partition("#")[0].split()
        if len(words) == 2 and words[0] in wanted:
            wanted[words[0]].add(words[1])
        elif words:
            sys.exit(f"{path}:{number}: expected `struct NAME`, `layout NAME` or `enum ENUMERATOR`")
    return wanted


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit("usage: btf_mirrors.py VMLINUX TYPES KERNEL-BINDINGS")
    vmlinux, types, bindings = map(Path, sys.argv[1:])
    btf = Btf(btf_section(vmlinux))
    wanted, text = read_list(types), bindings.read_text(encoding="utf-8")
    structs, enumerators = wanted["struct"], wanted["enum"]
    found = [one for one in btf.types if one.kind in COMPOSITES and one.name in structs]
    generator = Generator(btf, {one.name for one in found}, text)

    print("// Generated by btf_mirrors.py.\n")
    print(f"pub static CHECKSUM: u32 = {zlib.crc32(btf.data):#x};")
    constants: dict[str, int] = {}
    for enum in btf.types:
        values = dict(btf.enumerators(enum)) if enum.kind in ENUMS else {}
        if enumerators.isdisjoint(values):
            continue
        for name, value in values.items():
            if name not in constants:
                print(f"pub const {name}: {btf.scalar(enum)} = {value};")
            if constants.setdefault(name, value) != value:
                sys.exit(f"the kernel has two different enumerators named {name}")
    for composite in found:
        generator.mirror(composite)
    assert_layouts(btf, wanted["layout"], text)
    for name in sorted((structs - generator.listed) | (enumerators - constants.keys())):
        print(f"// This kernel has no {name}.")


if __name__ == "__main__":
    main()
