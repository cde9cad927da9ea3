"""The format of the listings in `released/`.

A listing is a set of facts that must stay true. An unindented line names a subject, and each
indented line below it is one fact about that subject. A trailing ` @feature` means that the fact
holds only with that Cargo feature. A line such as `impls Clone, Send` stands for one fact per
element.
"""

from itertools import groupby
from pathlib import Path
from typing import NamedTuple

RELEASED = Path(__file__).parent / "released"
HEADER = "# This listing may only grow. Add to it with `.ci/compat/check --update`.\n"
# Two-word facts that start with one of these words share a line.
GROUPED = ("impl", "flag", "key")


class Fact(NamedTuple):
    subject: str
    text: str

    def __str__(self) -> str:
        return f"{self.subject}: {self.text}"


# Maps each fact to the features that it needs, joined by "+". The empty string means none.
Listing = dict[Fact, str]


def unlisted(fact: Fact) -> str:
    return f"{fact}\n    is not listed; if it is meant to be public, run `.ci/compat/check --update`"


def read(name: str) -> Listing:
    path = RELEASED / f"{name}.txt"
    listing: Listing = {}
    subject = ""
    for line in path.read_text().splitlines() if path.exists() else []:
        if not line or line.startswith("#"):
            continue
        if not line.startswith(" "):
            subject = line
            continue
        text, _, gate = line.strip().partition(" @")
        word, _, rest = text.partition("s ")
        texts = [f"{word} {one}" for one in rest.split(", ")] if word in GROUPED else [text]
        listing.update((Fact(subject, one), gate) for one in texts)
    return listing


def write(name: str, listing: Listing) -> None:
    lines = []
    for subject, facts in groupby(sorted(listing), key=lambda fact: fact.subject):
        lines.append(subject)
        groups: dict[tuple[str, str], list[str]] = {}
        for fact in facts:
            gate = f" @{listing[fact]}" if listing[fact] else ""
            word, _, rest = fact.text.partition(" ")
            if word in GROUPED and " " not in rest:
                groups.setdefault((word, gate), []).append(rest)
            else:
                lines.append(f"  {fact.text}{gate}")
        lines += [f"  {word}s {', '.join(rest)}{gate}" for (word, gate), rest in groups.items()]
    RELEASED.mkdir(exist_ok=True)
    (RELEASED / f"{name}.txt").write_text(HEADER + "\n".join(lines) + "\n")
