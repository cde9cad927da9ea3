"""The identity and the public paths of items in rustdoc JSON."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from rustdoc_json import Json


class Key(NamedTuple):
    """Identifies an item across documents, by the place where it is defined."""

    path: tuple[str, ...]
    kind: str


class Export(NamedTuple):
    """A public path to an item."""

    path: str
    key: Key
    # Whether the path is a `type Old = New`, which does not provide a struct's constructor.
    is_alias: bool


def variant(value: Json) -> tuple[str, Json]:
    """Splits a serialized Rust enum into its tag and its contents."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass
class Crate:
    """One library, documented with one combination of features."""

    document: Json
    # All libraries of the workspace by name, documented with all features.
    workspace: dict[str, "Crate"]

    def __post_init__(self) -> None:
        index = self.document["index"]
        self.name: str = self.item(self.document["root"])["name"]
        self.keys: dict[str, Key] = {
            id: Key(tuple(entry["path"]), "macro" if "proc_" in entry["kind"] else entry["kind"])
            for id, entry in self.document["paths"].items()
        }
        # Rustdoc omits the paths of derive macros, and of private modules behind a glob import.
        for id, item in index.items():
            if "proc_macro" in item["inner"]:
                self.keys[id] = Key((self.name, item["name"]), "macro")
            elif "module" in item["inner"]:
                self.keys.setdefault(id, Key((self.name, id), "module"))
        self.ids: dict[Key, str] = {key: id for id, key in self.keys.items() if id in index}

    def item(self, id: int | str) -> Json:
        return self.document["index"][str(id)]

    def key(self, id: int | str) -> Key:
        return self.keys.get(str(id), Key((self.name,), "private"))

    def find(self, key: Key) -> tuple["Crate", Json] | None:
        """Returns an item and its crate, unless the item is private or from a dependency."""
        crate = self if key.path[0] == self.name else self.workspace.get(key.path[0])
        return (crate, crate.item(crate.ids[key])) if crate and key in crate.ids else None

    def follow_renames(self, key: Key) -> Key:
        """Resolves `type Old<A, B> = New<A, B>` to `New`. Other items resolve to themselves."""
        if key.kind != "type_alias" or not (found := self.find(key)):
            return key
        crate, item = found
        alias = item["inner"]["type_alias"]
        target = alias["type"].get("resolved_path")
        if not target or not (renamed := crate.find(crate.key(target["id"]))):
            return key
        old = alias["generics"]["params"]
        new = variant(renamed[1]["inner"])[1]["generics"]["params"]
        arguments = target["args"]["angle_bracketed"]["args"] if target["args"] else []
        passed = [one.get("lifetime") or one.get("type", {}).get("generic") for one in arguments]
        if passed != [param["name"] for param in old] or optional(old) != optional(new):
            return key
        return crate.follow_renames(crate.key(target["id"]))

    def exports(self) -> list[Export]:
        """Returns every public path of this crate."""

        def walk(prefix: str, module: Key, parents: tuple[Key, ...]) -> Iterator[Export]:
            for name, key in self.members(module):
                target = self.follow_renames(key)
                yield Export(f"{prefix}::{name}", target, target != key)
                if key.kind == "module" and key not in parents:
                    yield from walk(f"{prefix}::{name}", key, (*parents, key))

        root = self.key(self.document["root"])
        return list(walk(self.name, root, (root,)))

    def members(self, module: Key, parents: tuple[Key, ...] = ()) -> list[tuple[str, Key]]:
        """Returns the public names in a module or an enum, with glob imports expanded."""
        if module in parents or not (found := self.find(module)):
            return []
        crate, item = found
        contents = variant(item["inner"])[1]
        named, globbed = [], []
        for id in contents.get("items", contents.get("variants")):
            child = crate.item(id)
            kind, inner = variant(child["inner"])
            if kind == "use" and inner["is_glob"]:
                globbed += self.members(crate.key(inner["id"]), (*parents, module))
            elif kind == "use":
                primitive = Key((inner["source"],), "primitive")
                key = primitive if inner["id"] is None else crate.key(inner["id"])
                named.append((inner["name"], key))
            elif kind not in ("impl", "extern_crate") and child["visibility"] != "crate":
                if not (kind == "module" and inner["is_stripped"]):
                    named.append((child["name"], crate.key(id)))
        taken = {(name, namespace(key)) for name, key in named}
        return named + [(name, key) for name, key in globbed if (name, namespace(key)) not in taken]


def optional(params: list[Json]) -> list[bool]:
    """Returns whether each generic parameter has a default."""
    return [bool(variant(param["kind"])[1].get("default")) for param in params]


def namespace(key: Key) -> str:
    if key.kind == "macro":
        return "macro"
    return "value" if key.kind in ("function", "constant", "static") else "type"
