#!/usr/bin/env python3
"""Writes a workspace with a release's examples, which depend on the crates of the working tree.

`.ci/compat` runs this in the root of the repository, with the release's commit as the argument.
The workspace is `compat` in Cargo's target directory, and the output is that target directory.
"""

import json
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

SOURCES = ["README.md", "docs", "examples/hello", "examples/template", "testkit/src/pages.rs"]

# The crates that the examples in the manual use.
MANUAL = """
# This test runs docs/code/invoice.rs, which the README links to.
[[test]]
name = "invoice"
path = "../examples/hello/tests/readme.rs"

[dependencies]
anyhow = "1"
axum.workspace = true
bytes.workspace = true
duractor.workspace = true
duractor-admin.workspace = true
duractor-backup.workspace = true
duractor-gateway.workspace = true
duractor-journal = { workspace = true, features = ["contract"] }
duractor-postgres.workspace = true
duractor-sinks = { workspace = true, features = ["postgres", "redb", "valkey"] }
duractor-snapshot.workspace = true
duractor-testkit = { workspace = true, features = ["backup"] }
futures-util.workspace = true
mimalloc = { version = "0.1", default-features = false }
ractor.workspace = true
serde.workspace = true
serde_json.workspace = true
tempfile.workspace = true
thiserror.workspace = true
tokio = { workspace = true, features = ["full"] }
tracing-subscriber.workspace = true
"""

MANUAL_LIB = """
#[cfg(doctest)]
mod pages;

// No page includes this file, but one links to it.
#[allow(dead_code)]
mod subscription {
    include!("../../docs/code/subscription.rs");
}
"""


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout


def blocks(language, markdown):
    """Returns the contents of the fenced code blocks in that language."""
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```$", markdown, re.M | re.S)
    return [textwrap.dedent(block) for block in found]


def apply_upgrade_steps(root):
    """Replaces the old text of each diff in the changelog's first section, wherever it occurs."""
    files = [file for file in root.rglob("*") if file.suffix in (".md", ".rs", ".toml")]
    for diff in blocks("diff", Path("CHANGELOG.md").read_text().split("\n## ")[1]):
        old, new = (
            "\n".join(line[1:] for line in diff.splitlines() if not line.startswith(other))
            for other in "+-"
        )
        if not old.strip():
            sys.exit(f"error: this diff in the changelog has no text to replace:\n{diff}")
        affected = [file for file in files if old in file.read_text()]
        for file in affected:
            file.write_text(file.read_text().replace(old, new))
        print(f"An upgrade step changes {len(affected)} files:\n{diff}", file=sys.stderr)


def with_paths(manifest, crates):
    """Replaces the git URL of each of Duractor's crates by its directory."""
    return re.sub(
        r'(duractor[\w-]*)( = \{ |\]\n)git = "[^"]*"',
        lambda it: f"{it[1]}{it[2]}path = {json.dumps(crates[it[1]], ensure_ascii=False)}",
        manifest,
    )


def write_package(directory, name, manifest, file, source):
    (directory / "src").mkdir(parents=True, exist_ok=True)
    (directory / "Cargo.toml").write_text(f'[package]\nname = "{name}"\nedition = "2024"\n{manifest}')
    (directory / "src" / file).write_text(source)


def main(release):
    metadata = json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1"))
    crates = {it["name"]: str(Path(it["manifest_path"]).parent) for it in metadata["packages"]}
    root = Path(metadata["target_directory"], "compat")
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    # With the commit's file times, Cargo would miss that an upgrade step has been removed.
    archive = output("git", "archive", release, *SOURCES)
    subprocess.run(["tar", "-xm", "-C", root], input=archive, check=True)
    apply_upgrade_steps(root)

    # The pages find their files relative to this directory.
    write_package(root / "testkit", "manual", MANUAL, "lib.rs", MANUAL_LIB)
    readme = (root / "README.md").read_text()
    manifest = with_paths(blocks("toml", readme)[0], crates)
    write_package(root / "readme", "readme", manifest, "main.rs", "\n".join(blocks("rust", readme)))
    template = root / "examples/template/Cargo.toml"
    template.write_text(with_paths(template.read_text(), crates).split("\n[profile.")[0] + "\n")

    # The same versions and profiles let Cargo reuse dependencies that it has already compiled.
    shared = "".join(Path("Cargo.toml").read_text().partition("[workspace.dependencies]")[1:])
    (root / "Cargo.toml").write_text(
        '[workspace]\nresolver = "3"\nmembers = ["examples/template", "readme", "testkit"]\n\n'
        + shared.replace('path = "', f'path = "{Path.cwd()}/')
    )
    shutil.copy("Cargo.lock", root)
    print(root.parent)


if __name__ == "__main__":
    main(*sys.argv[1:])
