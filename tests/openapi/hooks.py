"""Extensions of Schemathesis for this API."""

import json
import os
import random
from typing import Any

import hypothesis
import schemathesis

# Schemathesis has no option to turn off Hypothesis's search for accepted requests, which can take a quarter of an hour
# for one large schema. Its share of the examples is random instead, and `before_call` gets them accepted.
hypothesis.target = lambda observation, label="": observation

OWN_TOKEN = int(os.environ["TOKEN_ID"].removeprefix("token-"))

# Valid values of common fields. A request that is random throughout hardly ever gets past the first check.
VALID = {
    "string": dict.fromkeys(["ref", "vm", "volume", "host", "network", "group", "user", "name"], "fuzz")
    | {"snapshot": "fuzz@fuzz", "role": "viewer", "rule": "in-order", "subnet": "10.7.0.0/24"},
    "integer": {"vcpus": 1, "memory_bytes": 128 << 20, "size_bytes": 16 << 20},
    "boolean": {"nat": True},
}


@schemathesis.serializer("application/x-ndjson")
def ndjson(context: schemathesis.SerializationContext, value: Any) -> bytes:
    if isinstance(value, bytes):
        return value
    return "\n".join(json.dumps(item, default=repr) for item in (value if isinstance(value, list) else [value])).encode()


@schemathesis.hook
def before_load_schema(context: schemathesis.HookContext, description: dict[str, Any]) -> None:
    """Closes the objects, which the description leaves open for future fields."""
    for schema in description["components"]["schemas"].values():
        schema["additionalProperties"] = False


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, Any]) -> None:
    """Makes most requests valid except for one field, and keeps the fuzzer from revoking its own token."""
    if not isinstance(case.body, dict) or case.media_type != "application/json":
        return
    chance = random.Random(repr(case.body))
    if case.body and chance.random() < 0.7:
        case.body = dict([chance.choice(list(case.body.items()))])
    description = case.operation.schema.raw_schema
    request = description["paths"][case.path]["post"]["requestBody"]["content"][case.media_type]["schema"]["$ref"]
    for name, field in description["components"]["schemas"][request.split("/")[-1]]["properties"].items():
        if value := VALID.get(field.get("type"), {}).get(name):
            is_new_name = name == "name" and ("Create" in case.path or "Clone" in case.path) and chance.random() < 0.8
            case.body.setdefault(name, f"new-{chance.getrandbits(32)}" if is_new_name else value)
    if case.path.endswith("/RevokeToken") and case.body.get("id") in (OWN_TOKEN, str(OWN_TOKEN)):
        case.body["id"] = 0
