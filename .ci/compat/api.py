"""The check of the libraries' public API against the listings in `released/`."""

import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import listing
from items import Crate, Key, namespace, variant
from listing import Fact, Listing
from rustdoc_json import Json, Library, libraries
from signatures import UNNAMEABLE, Printer

# Unstable traits that the compiler implements.
IGNORED_TRAITS = ("Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone")
AUTO_TRAIT_IMPL = re.compile(r"impl(<.*?>)? (Send|Sync|Unpin|UnwindSafe|RefUnwindSafe)\b")
# Marks a `#[doc(hidden)]` type, for which rustdoc omits auto traits. It is never listed.
HIDDEN = "hidden"
# Each distinct gate costs a rustdoc run, so the items of these features, which are not for
# production use, only need to exist with all features.
TESTING_FEATURES = {"fuzzing", "planted"}
# The words that start the fact which declares a type or a trait.
DECLARATION = re.compile(r"(struct|enum|union|trait|type)\b")
# The number of items, including modules, that the front page of `duractor` may list.
MAX_ROOT_ITEMS = 53


def is_promised(fact: Fact) -> bool:
    """Returns whether a new fact must be listed. Plumbing in a `__private` module is exempt."""
    return fact.text != HIDDEN and "__private" not in fact.subject.split("::")


def choose_names(workspace: dict[str, Crate], listed: set[str]) -> dict[Key, str]:
    """Chooses the public path that stands for each type and trait.

    A path that a listing declares is preferred, so a renamed type keeps its released name for as
    long as that name resolves to it.
    """
    exports = [export for crate in workspace.values() for export in crate.exports()]
    exports.sort(
        key=lambda export: (
            export.path not in listed,
            export.is_alias,
            not export.path.startswith(f"{export.key.path[0]}::"),
            export.path.count("::"),
            export.path,
        )
    )
    names: dict[Key, str] = {}
    for path, key, _ in exports:
        if key.path[0] in workspace and namespace(key) == "type" and key.kind != "module":
            names.setdefault(key, path)
    return names


def describe(crate: Crate, names: dict[Key, str]) -> set[Fact]:
    """Returns the facts about a crate's public API."""
    facts = set()
    for path, key, is_alias in crate.exports():
        found = crate.find(key)
        if key.kind == "module":
            facts.add(Fact(path, "mod"))
        elif not found or key.kind == "variant":
            facts.add(Fact(path, f"use {Printer(crate, names).name(key)}"))
        else:
            printer, item = Printer(found[0], names), found[1]
            name = names.get(key, path)
            if name == path:
                facts |= {Fact(path, text) for text in describe_item(printer, item)}
            else:
                facts.add(Fact(path, f"use {name}"))
            if not is_alias and has_constructor(item):
                facts.add(Fact(path, "constructor"))
    for item in crate.document["index"].values():
        if "impl" in item["inner"]:
            facts |= set(describe_impl(Printer(crate, names), item["inner"]["impl"]))
    return facts


def has_constructor(item: Json) -> bool:
    """Returns whether users can write a struct's name as a value or call it as a function."""
    if "struct" not in item["inner"] or "non_exhaustive" in item["attrs"]:
        return False
    shape, fields = variant(item["inner"]["struct"]["kind"])
    return shape == "unit" or (shape == "tuple" and None not in fields)


def describe_item(printer: Printer, item: Json) -> Iterator[str]:
    kind, inner = variant(item["inner"])
    if kind == "function":
        yield from describe_function(printer, "", inner)
    elif kind in ("constant", "static"):
        yield f"{kind}: {printer.type(inner['type'])}"
    elif kind == "macro":
        yield "macro"
    elif kind == "proc_macro":
        yield f"macro {inner['kind']}"
        yield from (f"macro helper {helper}" for helper in inner["helpers"])
    else:
        printer = printer.within(inner["generics"]["params"])
        params, bounds = printer.generics(inner["generics"])
        if kind == "type_alias":
            yield f"type{params} = {printer.type(inner['type'])}"
        elif kind == "trait":
            parents = f": {printer.bounds(inner['bounds'])}" if inner["bounds"] else ""
            yield f"trait{params}{parents}{bounds}{' (unsafe)' * inner['is_unsafe']}"
            yield from describe_trait(printer, inner)
        else:
            yield f"{kind}{params}{bounds}"
            if {"other": "#[doc(hidden)]"} in item["attrs"]:
                yield HIDDEN
            yield from (describe_enum if kind == "enum" else describe_struct)(printer, item)


def public_fields(printer: Printer, item: Json) -> tuple[str, list[str], bool]:
    """Returns the shape of a struct or a variant, its public fields, and whether that is all."""
    shape, inner = variant(variant(item["inner"])[1]["kind"])
    if inner is None:
        shape, ids, has_private = "unit", [], False
    elif shape == "tuple":
        ids, has_private = [id for id in inner if id is not None], None in inner
    else:
        shape, ids, has_private = "named", inner["fields"], inner["has_stripped_fields"]
    fields = map(printer.crate.item, ids)
    texts = [f"{one['name']}: {printer.type(one['inner']['struct_field'])}" for one in fields]
    return shape, texts, not has_private and "non_exhaustive" not in item["attrs"]


def describe_struct(printer: Printer, item: Json) -> Iterator[str]:
    shape, fields, is_exhaustive = public_fields(printer, item)
    yield from (f"field #{number} {field}" for number, field in enumerate(fields))
    if is_exhaustive:
        yield f"exhaustive {shape} {len(fields)}"


def describe_enum(printer: Printer, item: Json) -> Iterator[str]:
    variants = [printer.crate.item(id) for id in item["inner"]["enum"]["variants"]]
    for number, one in enumerate(variants):
        shape, fields, is_exhaustive = public_fields(printer, one)
        text = f"variant #{number} {one['name']}"
        if discriminant := one["inner"]["variant"]["discriminant"]:
            text += f" = {discriminant['value']}"
        if is_exhaustive:
            joined = ", ".join(fields)
            yield text + {"unit": "", "tuple": f"({joined})", "named": f" {{ {joined} }}"}[shape]
        else:
            yield f"{text} {{ .. }}"
            yield from (f"{text} field #{at} {field}" for at, field in enumerate(fields))
    if "non_exhaustive" not in item["attrs"]:
        yield f"exhaustive {len(variants)}"


def describe_trait(printer: Printer, trait: Json) -> Iterator[str]:
    required = []
    for item in map(printer.crate.item, trait["items"]):
        kind, inner = variant(item["inner"])
        default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]
        if not inner[default]:
            required.append(item["name"])
        yield from describe_member(printer, item)
    yield " ".join(["requires", *sorted(required)])
    if trait["is_dyn_compatible"]:
        yield "dyn compatible"


def describe_function(printer: Printer, name: str, function: Json) -> Iterator[str]:
    yield printer.function(name, function)
    if function["header"]["is_const"]:
        yield f"const fn {name}".strip()


def describe_member(printer: Printer, item: Json) -> Iterator[str]:
    kind, inner = variant(item["inner"])
    if kind == "function":
        yield from describe_function(printer, item["name"], inner)
    elif kind == "assoc_const":
        yield f"const {item['name']}: {printer.type(inner['type'])}"
    else:
        printer = printer.within(inner["generics"]["params"])
        params, bounds = printer.generics(inner["generics"])
        text = f" = {printer.type(inner['type'])}" if inner["type"] else ""
        text += f": {printer.bounds(inner['bounds'])}" if inner["bounds"] else ""
        yield f"type {item['name']}{params}{text}{bounds}"


def describe_impl(printer: Printer, impl: Json) -> Iterator[Fact]:
    if impl["blanket_impl"] or impl["is_negative"]:
        return
    printer = printer.within(impl["generics"]["params"])
    target = printer.type(impl["for"])
    printer = replace(printer, self_type=target)
    trait = printer.path(impl["trait"]) if impl["trait"] else ""
    # The first workspace type or trait that the impl mentions is its subject.
    subject = re.search(r"\bduractor\w*(::\w+)+", f"{target} {trait}")
    if not subject or UNNAMEABLE in target + trait or trait in IGNORED_TRAITS:
        return
    params, bounds = printer.generics(impl["generics"])
    if impl["is_synthetic"] and bounds and trait not in ("Send", "Sync"):
        # The conditions for the other auto traits expose private fields.
        return
    target = target.replace(subject[0], "_", 1)
    members = [printer.crate.item(id) for id in impl["items"]]
    if trait:
        header = f"impl{params} {trait}{'' if target == '_' else f' for {target}'}{bounds}"
        yield Fact(subject[0], header)
        members = [member for member in members if "assoc_type" in member["inner"]]
    else:
        header = "" if target == "_" else f"impl{params} {target}{bounds}"
    for member in members:
        for text in describe_member(printer, member):
            yield Fact(subject[0], f"{text} in {header}" if header else text)


def describe_features(library: Library) -> set[Fact]:
    facts = set()
    for feature in library.features:
        facts.add(Fact(library.name, f"feature {feature}"))
        enabled = library.enabled_by(feature)
        forwarded = {one for each in enabled for one in library.features[each] if "/" in one}
        for other in (enabled - {feature}) | {one for one in forwarded if "duractor" in one}:
            facts.add(Fact(library.name, f"feature {feature} enables {other}"))
    return facts


def holds(fact: Fact, facts: set[Fact]) -> bool:
    """Returns whether a released fact is still true, or was replaced by a weaker demand."""
    if fact in facts:
        return True
    if AUTO_TRAIT_IMPL.match(fact.text):
        return Fact(fact.subject, HIDDEN) in facts
    current = [other.text for other in facts if other.subject == fact.subject]
    words = fact.text.split()
    if words[0] == "requires":
        # A required trait item may gain a default.
        return any(text.startswith("requires") and {*text.split()} <= {*words} for text in current)
    if fact.text == "constructor":
        # A unit struct may become a type alias and a constant of the same name.
        return any(re.fullmatch(r"constant: duractor[\w:]+", text) for text in current)
    return False


def required_features(library: Library, gate: str) -> frozenset[str]:
    """Returns the features with which a released fact must hold."""
    if TESTING_FEATURES.intersection(gate.split("+")):
        return frozenset(library.features)
    return library.enabled_by(*gate.split("+"))


def explain(fact: Fact, features: frozenset[str], facts: set[Fact], everything: set[Fact]) -> str:
    if holds(fact, everything):
        return f"{fact}\n    now needs more features than [{', '.join(sorted(features))}]"
    start = re.match(r"(async )?fn \w*[(<]|(field|variant) #\d+ |(const|type) \w+|\w+", fact.text)
    name = start[0].removeprefix("async ").rstrip("(<") if start else fact.text
    pattern = re.compile(rf"(async )?{re.escape(name.strip())}\b")
    similar = [one.text for one in facts if one.subject == fact.subject and pattern.match(one.text)]
    now = sorted(similar) if name != "impl" else []
    return f"{fact}\n    " + (f"is now: {' | '.join(now)}" if now else "is missing")


def documented_root_items(crate: Crate) -> int:
    """Counts the crate root's items that are not hidden. A re-export counts once per namespace."""
    items = map(crate.item, crate.item(crate.document["root"])["inner"]["module"]["items"])
    hidden = {"other": "#[doc(hidden)]"}
    return sum(item["visibility"] == "public" and hidden not in item["attrs"] for item in items)


def check(metadata: Json, update: bool, quick: bool) -> list[str]:
    """Returns the broken and the unlisted facts. With `update`, lists the latter instead. With
    `quick`, accepts a fact that holds with all features, which saves most runs of rustdoc."""
    found = {library.name: library for library in libraries(metadata)}
    released = {name: listing.read(name) for name in found}
    problems = [
        f"{path.stem}: the crate is missing"
        for path in listing.RELEASED.glob("duractor*.txt")
        if path.stem not in found
    ]

    required = {
        (name, fact): required_features(library, gate)
        for name, library in found.items()
        for fact, gate in released[name].items()
    }
    builds = {(name, features) for (name, _), features in required.items() if not quick}
    builds |= {(name, frozenset(library.features)) for name, library in found.items()}
    if update:
        builds |= {(name, one) for name in found for one in gates(found[name]).values()}
    with ThreadPoolExecutor(min(os.cpu_count() or 1, 4)) as pool:
        jobs = {build: pool.submit(found[build[0]].document, build[1]) for build in builds}
    workspace: dict[str, Crate] = {}
    crates = {build: Crate(job.result(), workspace) for build, job in jobs.items()}
    workspace.update((name, crates[name, frozenset(found[name].features)]) for name in found)

    names = choose_names(workspace, {f.subject for _, f in required if DECLARATION.match(f.text)})
    facts = {
        (name, features): describe(crate, names) | describe_features(found[name])
        for (name, features), crate in crates.items()
    }
    for (name, fact), features in required.items():
        everything = facts[name, frozenset(found[name].features)]
        if quick and holds(fact, everything):
            continue
        if (name, features) not in facts:
            crate = Crate(found[name].document(features), workspace)
            facts[name, features] = describe(crate, names) | describe_features(found[name])
        if not holds(fact, facts[name, features]):
            problems.append(explain(fact, features, facts[name, features], everything))

    if update and not problems:
        for name, library in found.items():
            grown: Listing = released[name]
            for gate, features in gates(library).items():
                new = facts[name, features] - grown.keys()
                grown.update((fact, gate) for fact in new if is_promised(fact))
            listing.write(name, grown)
    if not update:
        for name, library in found.items():
            new = facts[name, frozenset(library.features)] - released[name].keys()
            problems += [listing.unlisted(fact) for fact in sorted(new) if is_promised(fact)]
    if (count := documented_root_items(workspace["duractor"])) > MAX_ROOT_ITEMS:
        problems.append(f"duractor: the root documents {count} items; move some into modules")
    print(f"API: checked {len(required)} facts about {len(found)} crates; {count} root items")
    return problems


def gates(library: Library) -> dict[str, frozenset[str]]:
    """Returns the gates that an update tries for each fact, weakest first."""
    named = sorted(set(library.features) - {"default"})
    single = sorted(named, key=lambda feature: len(library.enabled_by(feature)))
    return {gate: library.enabled_by(*gate.split("+")) for gate in ["", *single, "+".join(named)]}
