"""Extensions of Schemathesis for this API."""

import json
import os
from typing import Any

import schemathesis

OWN_TOKEN = int(os.environ["TOKEN_ID"].removeprefix("token-"))

# Fields that name an object. With random names, a request would hardly ever get past the lookup.
REFERENCES = {"ref", "vm", "volume", "host", "network", "group", "user"}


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
    """Points absent references at existing objects, and keeps the fuzzer from revoking its own token."""
    if not isinstance(case.body, dict) or case.media_type != "application/json":
        return
    description = case.operation.schema.raw_schema
    request = description["paths"][case.path]["post"]["requestBody"]["content"][case.media_type]["schema"]["$ref"]
    for name, field in description["components"]["schemas"][request.split("/")[-1]]["properties"].items():
        if name in REFERENCES and field.get("type") == "string":
            case.body.setdefault(name, "fuzz")
    if case.path.endswith("/RevokeToken") and case.body.get("id") in (OWN_TOKEN, str(OWN_TOKEN)):
        case.body["id"] = 0
