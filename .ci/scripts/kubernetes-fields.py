#!/usr/bin/env python3
"""Writes server/crates/gateway/ui/kubernetes.txt: the fields of the objects that Kubernetes stores as protobuf.

Stored objects contain only field numbers. The names come from Kubernetes' public Go modules, so this script needs Go.
For a new Kubernetes release, update VERSION and run it.

Each line describes a message: `GROUP.VERSION.NAME field field …`. Field numbers are consecutive, unless one is given as a prefix:
`5;name`. A field named `^` is inlined in JSON. The type follows the name: none = string, # = integer, ? = bool, ! = bytes,
~ = float, `:MESSAGE` = message. JSON omits zero values unless a 0 follows the type. `$0` is such a string, whose empty value differs
from a missing one. Suffixes: `*` = list, `%` = map with string keys.
"""

import json
import pathlib
import re
import subprocess
import tempfile

VERSION = "v0.37.4"
# CRDs and APIServices are stored as JSON.
MODULES = ["api", "apimachinery"]
# API groups that are never stored in etcd.
EXCLUDED_GROUPS = {"apidiscovery", "extensions", "testapigroup"}
TARGET = pathlib.Path(__file__).parents[2] / "server/crates/gateway/ui/kubernetes.txt"

TYPES = {"string": "", "bytes": "!", "bool": "?", "double": "~", "float": "~"} | {
    name: "#" for name in ["int32", "int64", "uint32", "uint64"]
}
STRUCT = re.compile(r"^type (\w+) struct \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
# Captures a field's Go type, JSON name, JSON options and protobuf name.
TAG = re.compile(r'(\S+) +`json:"(\w*)([^"]*)"[^`]* protobuf:"(?:[^"]*name=(\w+))?')
FIELD = re.compile(r"^  (?:(optional|required|repeated) (\S+)|map<string, (\S+)>) (\w+) = (\d+)", re.MULTILINE)


def short_name(name):
    """Returns GROUP.VERSION.NAME, or GROUP.NAME for types without a version."""
    parts = name.split(".")
    return ".".join(parts[-3:] if re.match(r"v\d", parts[-2]) else parts[-2:])


def download():
    script = pathlib.Path(__file__).parents[2] / "tests/tools/go.sh"
    go = subprocess.check_output([script], text=True).strip()
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([go, "mod", "init", "fields"], cwd=directory, check=True, capture_output=True)
        modules = [f"k8s.io/{module}@{VERSION}" for module in MODULES]
        command = [go, "mod", "download", "-json", *modules]
        output = subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True).stdout
    decoder = json.JSONDecoder()
    while output.strip():
        module, end = decoder.raw_decode(output.strip())
        output = output.strip()[end:]
        yield from pathlib.Path(module["Dir"]).rglob("generated.proto")


def parse_messages(path):
    text = path.read_text()
    package = re.search(r"^package (\S+);", text, re.MULTILINE)[1]
    sources = "".join(source.read_text() for source in path.parent.glob("*.go") if "generated" not in source.name)
    # A field whose tag has no name is named after its type.
    tags = {(name, tag[3] or tag[0][0].lower() + tag[0][1:]): tag[:3] for name, body in STRUCT.findall(sources) for tag in TAG.findall(body)}
    for name, body in re.findall(r"^message (\w+) \{\n(.*?)^\}", text, re.MULTILINE | re.DOTALL):
        fields = []
        for label, field_type, map_value_type, field, number in FIELD.findall(body):
            kind = field_type or map_value_type
            go_type, json_name, options = tags.get((name, field), ("", field, ""))
            if kind in TYPES:
                kind = TYPES[kind]
                if kind in ("#", "?", "~") and not label == "repeated" and ("*" in go_type or "omit" not in options):
                    kind += "0"
                elif kind == "" and label == "optional" and go_type.startswith("*"):
                    kind = "$0"
            else:
                kind = ":" + short_name(kind if kind.startswith(".") else f"{package}.{kind}")
            fields.append((int(number), json_name or "^", kind, "%" if map_value_type else "*" if label == "repeated" else ""))
        yield short_name(f"{package}.{name}"), sorted(fields)


def stored_messages(messages):
    """Returns the messages reachable from stored objects, using only the most stable version of each kind."""
    def stability(name):
        major, level, minor = re.search(r"\.v(\d+)(alpha|beta)?(\d*)\.", name).groups()
        return (level is None, int(major), int(minor or 0))

    kinds = {}
    for name, fields in messages.items():
        if any(field[2] == ":meta.v1.ObjectMeta" and field[0] == 1 for field in fields) and not name.endswith("Review"):
            group, version, kind = name.split(".")
            if group in EXCLUDED_GROUPS or "alpha" in version or kind in ("Scale", "Binding", "Eviction"):
                continue
            best = kinds.get((group, kind))
            if best is None or stability(best) < stability(name):
                kinds[group, kind] = name
    visited, pending = set(), list(kinds.values())
    while pending:
        name = pending.pop()
        if name not in visited and name in messages:
            visited.add(name)
            pending += [kind[1:] for _, _, kind, _ in messages[name] if kind.startswith(":")]
    return visited


def main():
    messages = {name: fields for path in download() for name, fields in parse_messages(path)}
    lines = []
    for name in sorted(stored_messages(messages)):
        words, last = [name], 0
        for number, field, kind, suffix in messages[name]:
            # Omit the package if it is the message's own.
            kind = re.sub(rf"^:{re.escape(name.rsplit('.', 1)[0])}\.", ":", kind)
            words.append(("" if number == last + 1 else f"{number};") + field + kind + suffix)
            last = number
        lines.append(" ".join(words) + "\n")
    TARGET.write_text("".join(lines))


if __name__ == "__main__":
    main()
