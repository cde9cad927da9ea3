"""Canonical text for the types and signatures in rustdoc JSON.

Equivalent signatures get the same text: aliases are expanded, types are named by identity,
parameter names are dropped, generic parameters are numbered, and bounds are sorted.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from items import Crate, Key, variant
from rustdoc_json import Json

STANDARD_CRATES = ("core", "alloc", "std")
# Standard names that need their module to be unambiguous.
AMBIGUOUS = ("Error", "Result", "Write", "Iter", "IntoIter", "Sender", "Receiver", "Ordering")
# Stands for a workspace type without a public path. Users cannot depend on its name.
UNNAMEABLE = "{private}"


def external_name(key: Key) -> str:
    """Names an item of a dependency, leaving out the standard library's internal modules."""
    if key.path[0] not in STANDARD_CRATES or len(key.path) < 3:
        return "::".join(key.path)
    module, name = key.path[1], key.path[-1]
    return f"{module}::{name}" if name in AMBIGUOUS and module != "result" else name


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Printer:
    crate: Crate
    names: dict[Key, str]
    # The text for each generic parameter that is in scope.
    scope: dict[str, str] = field(default_factory=dict)
    # The text of the type that is printed as `Self`.
    self_type: str = ""

    def name(self, key: Key) -> str:
        if key in self.names:
            return self.names[key]
        return UNNAMEABLE if key.path[0] in self.crate.workspace else external_name(key)

    def within(self, params: list[Json]) -> "Printer":
        """Returns a printer that also knows these generic parameters."""
        scope = dict(self.scope)
        for param in params:
            kind, inner = variant(param["kind"])
            if not inner.get("is_synthetic"):
                prefix = "'l" if kind == "lifetime" else "T"
                number = sum(text.startswith(prefix) for text in scope.values())
                scope[param["name"]] = f"{prefix}{number}"
        return replace(self, scope=scope)

    def variable(self, name: str) -> str:
        return self.scope.get(name, name)

    def generics(self, generics: Json) -> tuple[str, str]:
        """Returns the parameter list, and a `where` clause with all bounds."""
        params, bounds = [], set()
        for param in generics["params"]:
            kind, inner = variant(param["kind"])
            if inner.get("is_synthetic"):
                continue
            name = self.variable(param["name"])
            if kind == "lifetime":
                bounds |= {f"{name}: {self.variable(other)}" for other in inner["outlives"]}
            elif kind == "type":
                bounds |= {f"{name}: {self.bound(bound)}" for bound in inner["bounds"]}
                name += f" = {self.type(inner['default'])}" if inner["default"] else ""
            else:
                name = f"const {name}: {self.type(inner['type'])}"
            params.append(name)
        for kind, inner in map(variant, generics["where_predicates"]):
            if kind == "bound_predicate":
                printer = self.within(inner["generic_params"])
                subject = printer.type(inner["type"])
                bounds |= {f"{subject}: {printer.bound(bound)}" for bound in inner["bounds"]}
            elif kind == "lifetime_predicate":
                subject = self.variable(inner["lifetime"])
                bounds |= {f"{subject}: {self.variable(other)}" for other in inner["outlives"]}
            else:
                bounds.add(f"{self.type(inner['lhs'])} = {self.term(inner['rhs'])}")
        return angled(params), f" where {', '.join(sorted(bounds))}" if bounds else ""

    def bound(self, bound: Json) -> str:
        kind, inner = variant(bound)
        if kind == "outlives":
            return self.variable(inner)
        if kind == "use":
            return "use" + angled(sorted(self.variable(variant(one)[1]) for one in inner))
        maybe = "?" if inner.get("modifier") == "maybe" else ""
        return maybe + self.within(inner["generic_params"]).path(inner["trait"])

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def term(self, term: Json) -> str:
        """Prints a generic argument or the value of an associated item."""
        kind, inner = variant(term)
        if kind == "type":
            return self.type(inner)
        if kind == "infer":
            return "_"
        return self.variable(inner if kind == "lifetime" else inner["expr"])

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, inner = variant(arguments)
        if kind == "parenthesized":
            return self.call(inner["inputs"], inner["output"])
        constraints = []
        for constraint in inner["constraints"]:
            kind, value = variant(constraint["binding"])
            text = f" = {self.term(value)}" if kind == "equality" else f": {self.bounds(value)}"
            constraints.append(constraint["name"] + text)
        return angled([*map(self.term, inner["args"]), *sorted(constraints)])

    def call(self, inputs: Iterable[Json], output: Json) -> str:
        result = self.type(output) if output else "()"
        arrow = "" if result == "()" else f" -> {result}"
        return f"({', '.join(map(self.type, inputs))}){arrow}"

    def path(self, path: Json) -> str:
        key = self.crate.key(path["id"])
        if key.kind != "type_alias" or not (found := self.crate.find(key)):
            return self.name(key) + self.arguments(path["args"])
        crate, item = found
        alias = item["inner"]["type_alias"]
        given = path["args"]["angle_bracketed"]["args"] if path["args"] else []
        lifetimes = (self.term(one) for one in given if "lifetime" in one)
        others = (self.term(one) for one in given if "lifetime" not in one)
        expanded = replace(self, crate=crate, scope={})
        for param in alias["generics"]["params"]:
            kind, inner = variant(param["kind"])
            text = next(lifetimes, "'_") if kind == "lifetime" else next(others, None)
            expanded.scope[param["name"]] = text or expanded.type(inner["default"])
        return expanded.type(alias["type"])

    def type(self, type: Json) -> str:
        kind, inner = variant(type)
        match kind:
            case "resolved_path":
                text = self.path(inner)
                return "Self" if text == self.self_type else text
            case "generic":
                return self.variable(inner)
            case "primitive":
                return inner
            case "infer":
                return "_"
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {self.variable(inner['len'])}]"
            case "borrowed_ref":
                lifetime = inner["lifetime"]
                lifetime = "" if lifetime in (None, "'_") else f"{self.variable(lifetime)} "
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                bounds = [{"trait_bound": one} for one in inner["traits"]]
                bounds += [{"outlives": inner["lifetime"]}] if inner["lifetime"] else []
                return f"dyn {self.bounds(bounds)}"
            case "function_pointer":
                inputs = (type for _, type in inner["sig"]["inputs"])
                printer = self.within(inner["generic_params"])
                return "fn" + printer.call(inputs, inner["sig"]["output"])
            case "qualified_path":
                # The trait is left out, because `T::Item` and `<T as Trait>::Item` are the same.
                base = self.type(inner["self_type"])
                return f"{base}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"unsupported type in rustdoc JSON: {kind}")

    def function(self, name: str, function: Json) -> str:
        printer = self.within(function["generics"]["params"])
        params, bounds = printer.generics(function["generics"])
        inputs = function["sig"]["inputs"]
        call = printer.call((type for _, type in inputs), function["sig"]["output"])
        if inputs and inputs[0][0] == "self":
            call = call.replace("Self", "self", 1)
        header = function["header"]
        keywords = "".join(f"{word} " for word in ("async", "unsafe") if header[f"is_{word}"])
        return f"{keywords}fn {name}{params}{call}{bounds}"
