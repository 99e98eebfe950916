#!/usr/bin/env python3
"""Prints Rust code that uses every public item of `weft-api`, and of the types of `weft-wire` that it exposes.

Run it in a checkout of a release. `api/tests/released.rs` compiles the output, and defines its macros.
It reads rustdoc's JSON as Rust 1.95 writes it, and stops at anything that it cannot express.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = Any

# The traits that the compiler implements, and that stable Rust cannot name.
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "UnsafeUnpin"}


class Crate:
    """The documentation of one crate."""

    def __init__(self, name: str) -> None:
        target = Path(os.environ.get("CARGO_TARGET_DIR", "target"))
        self.docs = json.loads((target / "doc" / f"{name}.json").read_text())
        self.name = name

    def item(self, number: int) -> Json:
        return self.docs["index"][str(number)]

    def definition(self, number: int) -> str:
        """Returns the path at which an item is defined, which may be private."""
        return "::".join(self.docs["paths"][str(number)]["path"])

    def exports(self, module: int, prefix: str) -> Iterator[tuple[str, int]]:
        """Yields each public path below a module, with its item's number."""
        for number in self.item(module)["inner"]["module"]["items"]:
            item = self.item(number)
            use = item["inner"].get("use")
            if use and use["is_glob"]:
                yield from self.exports(use["id"], prefix)
            elif use:
                yield f"{prefix}::{use['name']}", use["id"]
            elif "module" in item["inner"]:
                yield from self.exports(number, f"{prefix}::{item['name']}")
            else:
                yield f"{prefix}::{item['name']}", number


class Recorder:
    """Writes a statement for each public item, and follows the types that these mention."""

    def __init__(self, api: Crate, wire: Crate) -> None:
        self.public_paths: dict[str, list[str]] = {}
        self.items: dict[str, tuple[Crate, Json]] = {}
        for crate in api, wire:
            for path, number in crate.exports(crate.docs["root"], crate.name):
                definition = crate.definition(number)
                self.public_paths.setdefault(definition, []).append(path)
                if definition.startswith(crate.name):
                    self.items[definition] = crate, crate.item(number)
        self.wanted = [name for name, paths in self.public_paths.items() if paths[0].startswith(api.name)]
        self.crate = api
        self.own_path = ""

    def statements(self) -> Iterator[str]:
        # The list grows while it is read.
        for definition in self.wanted:
            self.crate, item = self.items[definition]
            self.own_path, *others = self.public_paths[definition]
            yield from (f"use {path} as _;" for path in others)
            yield from self.uses(self.own_path, item)

    def uses(self, path: str, item: Json) -> Iterator[str]:
        ((kind, inner),) = item["inner"].items()
        if kind in ("constant", "assoc_const"):
            yield f"function!(fn() -> {self.type(inner['type'])} {{ {path} }});"
        elif kind == "function":
            yield self.call(path, inner)
        elif kind == "type_alias":
            names = [parameter["name"] for parameter in inner["generics"]["params"]]
            alias = f"{path}<{', '.join(names)}>"
            yield f"function!(fn[{', '.join(names)}](a: {alias}) -> {self.type(inner['type'])} {{ a }});"
        elif kind in ("struct", "enum"):
            yield from self.shape(path, item)
            yield from self.implementations(inner)
        else:
            raise ValueError(f"{path} is a {kind}")

    def shape(self, path: str, item: Json) -> Iterator[str]:
        if "struct" in item["inner"]:
            yield f"fields!({path} {self.fields(item)});"
            return
        variants = [self.crate.item(number) for number in item["inner"]["enum"]["variants"]]
        if "non_exhaustive" not in item["attrs"]:
            yield f"only_variants!({path} {{ {', '.join(variant['name'] for variant in variants)} }});"
        for variant in variants:
            yield f"fields!({path}::{variant['name']} {self.fields(variant)});"

    def fields(self, item: Json) -> str:
        """Returns the public fields of a struct or variant, followed by `..` if it may have others."""
        (inner,) = item["inner"].values()
        if isinstance(inner["kind"], str):
            return ""
        ((kind, layout),) = inner["kind"].items()
        numbers = layout if kind == "tuple" else layout["fields"]
        has_private = None in numbers if kind == "tuple" else layout["has_stripped_fields"]
        fields = [self.crate.item(number) for number in numbers if number is not None]
        listed = ", ".join(f"{field['name']}: {self.type(field['inner']['struct_field'])}" for field in fields)
        return f"{{ {listed} }}" + (" .." if has_private or "non_exhaustive" in item["attrs"] else "")

    def implementations(self, inner: Json) -> Iterator[str]:
        traits: dict[str, list[str]] = {}
        for number in inner["impls"]:
            block = self.crate.item(number)["inner"]["impl"]
            if block["trait"] is None:
                self.own_path = self.type(block["for"])
                for member in map(self.crate.item, block["items"]):
                    yield from self.uses(f"<{self.own_path}>::{member['name']}", member)
            elif not (block["blanket_impl"] or block["is_negative"] or block["trait"]["path"] in UNSTABLE_TRAITS):
                traits.setdefault(self.type(block["for"]), []).append(self.path(block["trait"]))
        for implementor, names in traits.items():
            yield f"implements!({implementor}: {' + '.join(sorted(names))});"

    def call(self, path: str, function: Json) -> str:
        generics = []
        for parameter in function["generics"]["params"]:
            kind = parameter["kind"].get("type")
            if kind and not kind["is_synthetic"]:
                generics.append(f"{parameter['name']}: {self.bounds(kind['bounds'])}")
        inputs = dict(zip("abcdefgh", (self.type(type_) for _, type_ in function["sig"]["inputs"])))
        parameters = ", ".join(f"{name}: {type_}" for name, type_ in inputs.items())
        head = "".join(f"{word} " for word in ("const", "async") if function["header"][f"is_{word}"]) + "fn"
        if generics:
            head += f"[{', '.join(generics)}]"
        body = f"{path}({', '.join(inputs)})" + (".await" if function["header"]["is_async"] else "")
        return f"function!({head}({parameters}) -> {self.type(function['sig']['output'])} {{ {body} }});"

    def type(self, type_: Json) -> str:
        match type_:
            case None:
                return "()"
            case {"generic": "Self"}:
                return self.own_path
            case {"primitive": name} | {"generic": name}:
                return str(name)
            case {"resolved_path": path}:
                return self.path(path)
            case {"tuple": members}:
                return f"({', '.join(map(self.type, members))})"
            case {"slice": member}:
                return f"[{self.type(member)}]"
            case {"array": {"type": member, "len": length}}:
                return f"[{self.type(member)}; {length}]"
            case {"borrowed_ref": {"lifetime": name, "is_mutable": is_mutable, "type": target}}:
                return f"&{lifetime(name)} {'mut ' if is_mutable else ''}{self.type(target)}"
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
        raise ValueError(f"{self.own_path} has the type {type_}")

    def bounds(self, bounds: Json) -> str:
        return " + ".join(self.path(bound["trait_bound"]["trait"]) for bound in bounds if "trait_bound" in bound)

    def path(self, path: Json) -> str:
        """Returns the name of a type or trait, with its arguments. Those of other projects have no module."""
        definition = self.crate.definition(path["id"])
        *modules, name = definition.split("::")
        if definition in self.items:
            name = self.public_paths[definition][0]
            if definition not in self.wanted:
                self.wanted.append(definition)
        elif name == "Error":
            name = f"std::{modules[1]}::Error" if modules[0] in ("std", "core") else f"{modules[0]}::Error"
        return name + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        match arguments:
            case {"parenthesized": {"inputs": inputs, "output": output}}:
                # A closure must take references of any lifetime.
                return f"({', '.join(map(self.type, inputs))}) -> {self.type(output)}".replace("'a ", "")
            case {"angle_bracketed": {"args": plain, "constraints": constraints}} if plain or constraints:
                listed = [self.type(one["type"]) if "type" in one else lifetime(one["lifetime"]) for one in plain]
                listed += [f"{one['name']} = {self.type(one['binding']['equality']['type'])}" for one in constraints]
                return f"<{', '.join(listed)}>"
        return ""


def lifetime(name: str | None) -> str:
    return "'static" if name == "'static" else "'a"


def main() -> None:
    variables = {**os.environ, "RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": "-Zunstable-options --output-format json"}
    command = "cargo doc --locked --no-deps --all-features --package weft-api --package weft-wire"
    subprocess.run(command.split(), env=variables, check=True)
    for statement in Recorder(Crate("weft_api"), Crate("weft_wire")).statements():
        print(statement.replace(" );", ");"))


main()
