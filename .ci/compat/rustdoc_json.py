"""Rustdoc JSON for the workspace's libraries, with any combination of their features.

Running `cargo doc` per combination would check the dependencies again each time, and setting
`RUSTC_BOOTSTRAP` for Cargo would rerun their build scripts. Instead, Cargo runs once with
`record-rustdoc` in place of rustdoc. The recorded commands are then replayed with other features,
against the dependency metadata that is already in the target directory.
"""

import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any

# The JSON format is unstable. Review `api.py` and `signatures.py` if a toolchain changes it.
FORMAT_VERSION = 57


@dataclass
class Library:
    name: str
    features: dict[str, list[str]]
    invocation: Json

    def enabled_by(self, *features: str) -> frozenset[str]:
        """Returns those of `features` that exist, and all features that they enable."""
        known = [feature for feature in features if feature in self.features]
        implied = (self.enabled_by(*self.features[feature]) for feature in known)
        return frozenset(known).union(*implied)

    def document(self, features: frozenset[str]) -> Json:
        """Runs rustdoc with exactly these features."""
        command = ["rustdoc", "-Zunstable-options", "--output-format=json", "--output=-"]
        command += ["--document-hidden-items", "--cap-lints=allow"]
        command += [f'--cfg=feature="{feature}"' for feature in sorted(features)]
        arguments = iter(self.invocation["arguments"])
        for argument in arguments:
            if argument in ("-o", "--cfg"):
                value = next(arguments)
                if argument == "--cfg" and not value.startswith("feature="):
                    command += [argument, value]
            elif not argument.startswith(("--error-format=", "--json=")):
                command.append(argument)
        output = subprocess.check_output(
            command,
            cwd=self.invocation["directory"],
            env={**os.environ, **self.invocation["environment"], "RUSTC_BOOTSTRAP": "1"},
        )
        document = json.loads(output)
        if (version := document["format_version"]) != FORMAT_VERSION:
            print(f"warning: rustdoc JSON format {version} is untested", file=sys.stderr)
        return document


def libraries(metadata: Json) -> list[Library]:
    """Returns the workspace's published libraries, given the output of `cargo metadata`."""
    with tempfile.TemporaryDirectory() as scratch:
        environment = {
            **os.environ,
            "RUSTDOC": str(Path(__file__).resolve().with_name("record-rustdoc")),
            "COMPAT_RECORD_DIR": scratch,
            # Cargo reuses what it has compiled, but looks for the documentation in an empty
            # directory. It therefore always invokes rustdoc, and leaves `target/doc` alone.
            "CARGO_BUILD_BUILD_DIR": metadata["build_directory"],
            "CARGO_TARGET_DIR": f"{scratch}/target",
        }
        command = ["cargo", "doc", "--quiet", "--workspace", "--lib", "--no-deps", "--all-features"]
        # As in `.ci/run`, this skips the build script that compiles librdkafka.
        host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
        command += ["--config", f"target.{host}.rdkafka.rustc-link-lib=[]"]
        # With this option, CI has already checked the dependencies.
        command += ["--examples"]
        subprocess.run(command, env=environment, check=True)
        found = []
        for package in metadata["packages"]:
            name = package["name"].replace("-", "_")
            is_library = any(target["name"] == name for target in package["targets"])
            if name.startswith("duractor") and package["publish"] != [] and is_library:
                invocation = json.loads(Path(scratch, f"{name}.json").read_text())
                found.append(Library(name, package["features"], invocation))
        return found
