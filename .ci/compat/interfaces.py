"""The check of command lines, configuration keys and HTTP routes against their listing."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import listing
from listing import Fact
from rustdoc_json import Json

BINARIES = ("bench", "counter", "crash", "devices", "duractor", "orders", "sim")

# These match the layout of clap's `--help`, in which descriptions are indented further.
OPTION = re.compile(r"(?:  (-\w), | {6}|  )(--[\w-]+)( <|\[=| \[<)?")
SUBCOMMAND = re.compile(r"(?:  ){1,2}([a-z][\w-]*)(?:  |$)")
INLINE_VALUES = re.compile(r"\[possible values: ([^\]]*)\]")
LISTED_VALUE = re.compile(r" {10}- ([\w-]+)(?::|$)")


def command_line(binary: Path, *subcommands: str) -> Iterator[Fact]:
    """Yields the flags, their possible values and the subcommands that `--help` shows."""
    subject = " ".join([binary.name, *subcommands])
    text = subprocess.check_output([binary, *subcommands, "--help"], text=True, timeout=60)
    yield Fact(subject, "command")
    section = argument = ""
    for line in text.splitlines():
        if line and not line.startswith(" "):
            section, argument = line, "argument"
        elif section == "Commands:":
            if (match := SUBCOMMAND.match(line)) and match[1] != "help":
                yield from command_line(binary, *subcommands, match[1])
        elif match := OPTION.match(line):
            short, argument, value = match.groups()
            suffix = {None: "", " <": "=VALUE"}.get(value, "[=VALUE]")
            if argument != "--help":
                yield from (Fact(subject, f"flag {it}{suffix}") for it in (short, argument) if it)
        if match := INLINE_VALUES.search(line) or LISTED_VALUE.match(line):
            yield from (Fact(subject, f"value {argument} {it}") for it in match[1].split(", "))


def source(directory: Path) -> str:
    """Returns the Rust code below a directory, without line comments and the demo's mocks."""
    paths = sorted(set(directory.rglob("*.rs")) - set(directory.glob("demo/**/*.rs")))
    code = "\n".join(path.read_text() for path in paths)
    return re.sub(r"(?m)^\s*//.*$", "", code)


def configuration_keys(root: Path) -> Iterator[Fact]:
    """Yields the entries of the `KEYS` table."""
    for table in re.findall(r"(?s)pub const KEYS: .*?\n\];", source(root / "framework/src")):
        for section, key in re.findall(r'\bkey\(\s*"(\w+)\.(\w+)"', table):
            yield Fact(f"configuration [{section}]", f"key {key}")


def route(subject: str, method: str, path: str) -> Fact:
    # The names of path parameters are not visible to clients.
    return Fact(subject, f"{method.upper()} " + re.sub(r"\{\w+\}", "{}", path))


def admin_routes(root: Path) -> Iterator[Fact]:
    """Yields the routes of the admin API's OpenAPI document."""
    code = source(root / "framework/admin/src")
    found = re.findall(r'#\[utoipa::path\(\s*(\w+),\s*path = "([^"]+)"', code)
    if len(found) != code.count("#[utoipa::path("):
        raise SystemExit("each `#[utoipa::path]` must start with its method and its path")
    yield from (route("admin routes", method, path) for method, path in found)


def orders_routes(root: Path) -> Iterator[Fact]:
    """Yields the method and the path of each `.route(...)` call in the `orders` example."""
    code = source(root / "examples/orders/src")
    for call in re.finditer(r'\.route\(\s*"([^"]+)",', code):
        end, depth = call.end(), 1
        while depth:
            depth += {"(": 1, ")": -1}.get(code[end], 0)
            end += 1
        for method in re.findall(r"\b(get|post|put|patch|delete)\(", code[call.end() : end]):
            yield route("orders routes", method, call[1])


def check(metadata: Json, update: bool) -> list[str]:
    """Returns the broken and the unlisted facts. With `update`, lists the latter instead."""
    root = Path(metadata["workspace_root"])
    facts = {*configuration_keys(root), *admin_routes(root), *orders_routes(root)}
    for name in BINARIES:
        binary = Path(metadata["target_directory"], "debug", name)
        if not binary.exists():
            raise SystemExit(f"{binary} does not exist; run `cargo test --workspace` first")
        facts.update(command_line(binary))
    released = listing.read("interfaces")
    problems = [f"{fact}\n    is missing" for fact in released if fact not in facts]
    if update and not problems:
        listing.write("interfaces", dict.fromkeys(facts, ""))
    if not update:
        problems += map(listing.unlisted, sorted(facts - released.keys()))
    print(f"Interfaces: checked {len(released)} flags, configuration keys and routes")
    return problems
