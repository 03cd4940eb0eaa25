# SPDX-License-Identifier: GPL-2.0
"""Lists the public API of some crates of a workspace as facts, following re-exports into its other crates.

An item is named by a public path, so the crate and module that define it do not matter. A type without a public path is written
`_::Name`, and its members are not listed. Nor are the values of constants.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from signatures import Json, Printer, enclosed, tagged

# Stable Rust cannot name these, and they change with the compiler.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# Its derives also implement hidden traits, and repeat each field in a `where` clause.
ZEROCOPY_TRAITS = {f"zerocopy::{name}" for name in ("FromBytes", "FromZeros", "Immutable", "IntoBytes", "KnownLayout", "TryFromBytes", "Unaligned")}
# Names from these modules of the standard library are clear without them.
PRELUDE = {"boxed", "clone", "cmp", "convert", "default", "hash", "marker", "ops", "option", "panic", "result", "string", "vec"}
UNNAMED = "_::"


class Fact(NamedTuple):
    """Something that a user's program may rely on."""

    path: str
    text: str


class ItemId(NamedTuple):
    crate: str
    number: int


def document(workspace: Path, target: Path) -> dict[str, Json]:
    """Returns rustdoc's JSON for each library of the workspace."""
    environment = os.environ | {"RUSTDOC": str(Path(__file__).resolve().with_name("rustdoc-json")), "CARGO_TARGET_DIR": str(target)}
    # Cargo does not know of the JSON files, and so cannot tell whether they are stale.
    for words in ("clean --doc", "doc --locked --workspace --lib --no-deps"):
        subprocess.run(["cargo", "--quiet", *words.split()], cwd=workspace, env=environment, check=True)
    return {file.stem: json.loads(file.read_bytes()) for file in (target / "doc").glob("[!.]*.json")}


class Listing:
    def __init__(self, crates: dict[str, Json], roots: list[str], known: set[Fact]) -> None:
        """An item with several paths keeps the name that it has in `known`."""
        self.crates = crates
        self.definitions = {
            (summary["kind"], *summary["path"]): ItemId(name, int(number))
            for name, crate in crates.items()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }
        self.paths: dict[ItemId, list[str]] = {}
        for root in roots:
            self.export(ItemId(root, crates[root]["root"]), root)
        names = {fact.path for fact in known if not fact.text.startswith("= ")}
        for paths in self.paths.values():
            paths.sort(key=lambda path: (path not in names, len(path), path))

    def item(self, item_id: ItemId) -> Json:
        return self.crates[item_id.crate]["index"].get(str(item_id.number))

    def resolve(self, crate: str, number: int) -> ItemId:
        """Returns the ID in the defining crate, if that is in the workspace."""
        summary = self.crates[crate]["paths"].get(str(number))
        if summary and summary["crate_id"] != 0 and summary["path"][0] in self.crates:
            return self.definitions[summary["kind"], *summary["path"]]
        return ItemId(crate, number)

    def children(self, parent: ItemId) -> Iterator[tuple[str, ItemId]]:
        kind, contents = tagged(self.item(parent)["inner"])
        for number in contents["variants" if kind == "enum" else "items"]:
            child = ItemId(parent.crate, number)
            use = self.item(child)["inner"].get("use")
            if not use:
                yield self.item(child)["name"], child
            elif use["is_glob"]:
                yield from self.children(self.resolve(parent.crate, use["id"]))
            else:
                yield use["name"], self.resolve(parent.crate, use["id"])

    def export(self, item_id: ItemId, path: str) -> None:
        self.paths.setdefault(item_id, []).append(path)
        if (item := self.item(item_id)) and "module" in item["inner"]:
            for name, child in self.children(item_id):
                self.export(child, f"{path}::{name}")

    def name_of(self, crate: str, number: int) -> str:
        item_id = self.resolve(crate, number)
        if item_id in self.paths and self.item(item_id):
            return self.paths[item_id][0]
        path: list[str] = self.crates[crate]["paths"][str(number)]["path"]
        if path[0] in self.crates:
            return UNNAMED + path[-1]
        # Other libraries rearrange their private modules too.
        if path[0] in ("std", "core", "alloc"):
            return path[-1] if path[1] in PRELUDE else f"{path[1]}::{path[-1]}"
        return f"{path[0]}::{path[-1]}"

    def printer(self, crate: str) -> Printer:
        return Printer(lambda number: self.name_of(crate, number))

    def facts(self) -> set[Fact]:
        facts: set[Fact] = set()
        for item_id, paths in self.paths.items():
            name, item = self.name_of(*item_id), self.item(item_id)
            if item and "module" in item["inner"]:
                facts.update(Fact(path, "mod") for path in paths)
                continue
            facts.update(Fact(path, f"= {name}") for path in paths if path != name)
            if item:
                facts.update(self.describe(item_id, name, self.printer(item_id.crate)))
        for name, crate in self.crates.items():
            for item in crate["index"].values():
                if item["crate_id"] == 0 and "impl" in item["inner"]:
                    facts.update(self.describe_impl(name, item["inner"]["impl"]))
        return facts

    def describe(self, item_id: ItemId, path: str, printer: Printer) -> Iterator[Fact]:
        item = self.item(item_id)
        kind, inner = tagged(item["inner"])
        members: list[int | None] = []
        is_open = "non_exhaustive" in item["attrs"]
        flags: dict[str, bool] = {}
        match kind:
            case "struct" | "variant":
                shape, fields = tagged(inner["kind"])
                if isinstance(fields, dict):
                    shape, members, is_open = " {}", fields["fields"], is_open or fields["has_stripped_fields"]
                else:
                    shape, members = " ()" if shape == "tuple" else "", fields or []
                flags["exhaustive"] = not is_open and None not in members
                text = kind + printer.generics(inner) + (shape if flags["exhaustive"] else "")
            case "enum":
                text, members = kind + printer.generics(inner), inner["variants"]
                flags["exhaustive"] = not is_open
            case "trait":
                text = ("unsafe " if inner["is_unsafe"] else "") + kind + printer.generics(inner) + printer.bounds(inner["bounds"], ": ")
                members, flags["dyn"] = inner["items"], inner["is_dyn_compatible"]
            case "struct_field":
                text = f"field {printer.type(inner)}"
            case "function":
                text, flags["const"] = printer.function(inner), inner["header"]["is_const"]
            case "constant" | "assoc_const" | "static" | "type_alias":
                text = f"{kind}{printer.generics(inner)} {printer.type(inner['type'])}"
            case "assoc_type":
                text = kind + printer.generics(inner) + printer.bounds(inner["bounds"], ": ")
            case "macro":
                text = kind
            case _:
                raise ValueError(f"{path} is an unknown kind of item: {kind}")
        yield Fact(path, text)
        yield from (Fact(path, flag) for flag, holds in flags.items() if holds)
        for member_id in (ItemId(item_id.crate, number) for number in members if number is not None):
            member = self.item(member_id)
            member_path, (_, contents) = f"{path}::{member['name']}", tagged(member["inner"])
            yield from self.describe(member_id, member_path, printer)
            if kind == "trait" and not (contents.get("has_body") or contents.get("value")):
                yield Fact(member_path, "required")

    def describe_impl(self, crate: str, impl: Json) -> Iterator[Fact]:
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        printer, trait = self.printer(crate), impl["trait"]
        mentioned: list[int] = []

        def collect(number: int) -> str:
            mentioned.append(number)
            return ""

        Printer(collect).type(impl["for"])
        if trait:
            Printer(collect).path(trait)
        owners = [self.name_of(crate, number) for number in mentioned if self.resolve(crate, number) in self.paths]
        if not owners or any(self.name_of(crate, number).startswith(UNNAMED) for number in mentioned):
            return
        owner, members = owners[0], [ItemId(crate, number) for number in impl["items"]]
        printer.self_type = printer.type(impl["for"])
        head, tail = f"impl{printer.generics(impl)}", "" if printer.self_type == owner else f" for {printer.self_type}"
        if not trait:
            for member in members:
                path = f"{owner}::{self.item(member)['name']}"
                yield from self.describe(member, path, printer)
                if tail:
                    yield Fact(path, f"in {head}{tail}")
        elif (name := printer.path(trait)).startswith("zerocopy::"):
            if name in ZEROCOPY_TRAITS:
                yield Fact(owner, f"impl {name}")
        elif name not in UNSTABLE_TRAITS:
            types = [item for item in map(self.item, members) if "assoc_type" in item["inner"]]
            bindings = sorted(f"{item['name']} = {printer.type(item['inner']['assoc_type']['type'])}" for item in types)
            yield Fact(owner, f"{head} {name}{tail}{enclosed(' { ', bindings, ' }')}")
