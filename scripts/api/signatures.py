# SPDX-License-Identifier: GPL-2.0
"""Writes the types and signatures of rustdoc's JSON much as Rust does, without the names of parameters."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """Returns the variant and the contents of a serialized enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def enclosed(before: str, parts: Iterable[str], after: str = "") -> str:
    text = ", ".join(parts)
    return before + text + after if text else ""


@dataclass
class Printer:
    name_of: Callable[[int], str]
    # The type that is written as `Self`, whichever way the source spells it.
    self_type: str = ""

    def type(self, value: Json) -> str:
        kind, inner = tagged(value)
        match kind:
            case "resolved_path":
                return "Self" if (text := self.path(inner)) == self.self_type else text
            case "generic" | "primitive" | "lifetime" | "outlives" | "param":
                return str(inner)
            case "type" | "equality":
                return self.type(inner)
            case "const" | "constant":
                return str(inner["value"] or inner["expr"])
            case "tuple":
                return f"({', '.join(map(self.type, inner))})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait" | "constraint":
                return f"impl {self.bounds(inner)}"
            case "trait_bound":
                return ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])
            case "use":
                return f"use<{', '.join(map(self.type, inner))}>"
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in inner["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "function_pointer":
                return self.function(inner)
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}"
        raise ValueError(f"rustdoc's JSON has an unknown kind of type: {value}")

    def path(self, path: Json) -> str:
        name = self.name_of(path["id"])
        if not path["args"]:
            return name
        kind, inner = tagged(path["args"])
        if kind == "parenthesized":
            return name + self.call(inner["inputs"], inner["output"])
        constraints = [f"{rule['name']} = {self.type(rule['binding'])}" for rule in inner["constraints"]]
        return name + enclosed("<", [*map(self.type, inner["args"]), *constraints], ">")

    def call(self, inputs: list[Json], output: Json) -> str:
        return self.type({"tuple": inputs}) + (f" -> {self.type(output)}" if output else "")

    def bounds(self, bounds: list[Json], before: str = "") -> str:
        return before + " + ".join(sorted(map(self.type, bounds))) if bounds else ""

    def generics(self, item: Json) -> str:
        """Returns the item's generic parameters, followed by its `where` clauses."""
        generics = item.get("generics", {"params": [], "where_predicates": []})
        parts = []
        for parameter in generics["params"]:
            _, inner = tagged(parameter["kind"])
            if not inner.get("is_synthetic"):
                parts.append(parameter["name"] + self.constraint(inner))
        for _, inner in map(tagged, generics["where_predicates"]):
            parts.append(f"where {inner.get('lifetime') or self.type(inner['type'])}{self.constraint(inner)}")
        return enclosed("<", parts, ">")

    def constraint(self, inner: Json) -> str:
        if "outlives" in inner:
            return enclosed(": ", inner["outlives"])
        if "bounds" not in inner:
            return f": const {self.type(inner['type'])}"
        return self.bounds(inner["bounds"], ": ") + (f" = {self.type(inner['default'])}" if inner.get("default") else "")

    def function(self, function: Json) -> str:
        qualifiers = "".join(f"{word} " for word in ("async", "unsafe") if function["header"][f"is_{word}"])
        inputs = function["sig"]["inputs"]
        kind = "method" if inputs and inputs[0][0] == "self" else "fn"
        return qualifiers + kind + self.generics(function) + self.call([value for _, value in inputs], function["sig"]["output"])
