"""Creates objects of every kind from the schemas of the installed CRDs, for parts/isolation.sh.

    generate-objects.py API_URL PKI_DIRECTORY NAMESPACE SEED

A wholly random object almost always violates a CEL rule. So an object gains one field at a time,
and keeps the field if a dry run accepts it. Every field of every spec is tried.
"""

import copy
import functools
import http.client
import json
import os
import random
import re
import ssl
import sys
import tempfile

# Hypothesis would write its caches into the working directory.
storage = tempfile.TemporaryDirectory()
os.environ["HYPOTHESIS_STORAGE_DIRECTORY"] = storage.name

import hypothesis
from hypothesis_jsonschema import from_schema

VALUES_PER_SCHEMA = 20
FIELDS_PER_OBJECT = 40
ATTEMPTS_PER_FIELD = 3
# Where Rust's integer types end.
BOUNDARIES = [-1, 0, 2**8, 2**16, 2**31 - 1, 2**31, 2**32, 2**63 - 1]

url, pki, namespace, seed = sys.argv[1:]
rng = random.Random(int(seed))
tls = ssl.create_default_context(cafile=f"{pki}/ca.crt")
tls.load_cert_chain(f"{pki}/admin.crt", f"{pki}/admin.key")
connection = http.client.HTTPSConnection(url.removeprefix("https://"), context=tls, timeout=120)


def request(method, path, body=None):
    """Returns the response, or None if the API server rejects the body as invalid."""
    connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status in (400, 422):
        return None
    assert response.status < 300, f"{method} {path}: {text}"
    return json.loads(text)


@functools.cache
def examples(schema_text):
    schema, values = json.loads(schema_text), []

    @hypothesis.seed(int(seed))
    @hypothesis.settings(
        max_examples=VALUES_PER_SCHEMA,
        database=None,
        deadline=None,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(from_schema(schema))
    def collect(value):
        values.append(value)

    collect()
    if "integer" in schema["type"]:
        values += BOUNDARIES * 2
    return values


def generate(schema):
    """Returns a random value. Objects have only their required fields."""
    if schema.get("type") == "array":
        return [generate(schema["items"])]
    if schema.get("type") == "object":
        return {name: generate(schema["properties"][name]) for name in schema.get("required", [])}

    keywords = ("type", "enum", "pattern", "format", "minimum", "maximum", "minLength", "maxLength")
    scalar = {"type": ["integer", "string"]} | {key: schema[key] for key in keywords if key in schema}
    for rule in schema.get("x-kubernetes-validations", []):
        if match := re.fullmatch(r"self\.matches\(r'([^']*)'\)", rule["rule"]):
            scalar["pattern"] = match[1]
    return rng.choice(examples(json.dumps(scalar)))


def children(schema):
    if schema.get("type") == "array":
        return {0: schema["items"]}
    if isinstance(schema.get("additionalProperties"), dict):
        return {"key": schema["additionalProperties"]}
    return schema.get("properties", {})


def fields(schema, path=()):
    """Yields the path of every leaf."""
    if not children(schema):
        yield path
    for name, child in children(schema).items():
        yield from fields(child, (*path, name))


def with_field(value, schema, path):
    """Returns a copy of `value` that has a new random value at `path`."""
    if not path:
        return generate(schema)
    value = generate(schema) if value is None else copy.copy(value)
    name = path[0]
    old = value[name] if isinstance(value, list) else value.get(name)
    value[name] = with_field(old, children(schema)[name], path[1:])
    return value


def create(crd, name, spec, dry_run=False):
    kind, version = crd["names"]["kind"], crd["versions"][0]["name"]
    if kind == "MetaStoreCluster":
        spec = spec | {"paused": True}
    body = {"apiVersion": f"metastore.io/{version}", "kind": kind, "metadata": {"name": name}, "spec": spec}
    path = f"/apis/metastore.io/{version}/namespaces/{namespace}/{crd['names']['plural']}"
    return request("POST", path + ("?dryRun=All" if dry_run else ""), body)


def generate_specs(crd):
    schema = crd["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
    paths, specs, size, accepted = list(fields(schema)), [None], 0, 0

    for path in paths:
        # A field that conflicts with the current object starts a new one.
        bases = [specs[-1]] * ATTEMPTS_PER_FIELD if size < FIELDS_PER_OBJECT else []
        for base in bases + [None] * ATTEMPTS_PER_FIELD:
            spec = with_field(base, schema, path)
            if create(crd, "dry-run", spec, dry_run=True):
                if base is not specs[-1]:
                    specs.append(None)
                    size = 0
                specs[-1], size, accepted = spec, size + 1, accepted + 1
                break

    print(f"{crd['names']['kind']}: {len(specs)} objects with {accepted} of {len(paths)} fields")
    assert accepted >= len(paths) / 2, "the API server rejects too much for this test to show anything"
    return specs


crds = request("GET", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions")["items"]
crds = {crd["spec"]["names"]["kind"]: crd["spec"] for crd in crds if crd["spec"]["group"] == "metastore.io"}
for kind, crd in crds.items():
    for number, spec in enumerate(generate_specs(crd)):
        name = f"generated-{number}"
        assert create(crd, name, spec), spec

        # The operator reads a backup store only if something refers to it.
        if kind == "MetaStoreBackupStore":
            references = {"clusterRef": {"name": "none"}, "storeRef": {"name": name}}
            assert create(crds["MetaStoreBackupSchedule"], f"store-{number}", references | {"schedule": "@daily"})
