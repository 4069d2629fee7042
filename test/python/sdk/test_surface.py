"""Compares everything that the installed SDK can send with what the daemon reads.

The daemon ignores what it does not know. So a field counts as read if a value of the wrong type is rejected, and a query
parameter if its value changes the response.
"""

import importlib
import inspect
import json
import pkgutil
import re
import struct
import uuid

import e2b
import e2b.api.client.api
import e2b.volume.client.api
import httpx
import pytest
from e2b.envd.filesystem import filesystem_pb
from e2b.envd.process import process_pb

# What the daemon does not read, and why that changes no result. docs/reference/e2b-compatibility.md has the same list.
UNREAD = {
    "POST /sandboxes mcp": "the SDK starts the gateway itself",
    "POST /v2/sandboxes mcp": "the SDK starts the gateway itself",
    "POST /sandboxes secure": "every sandbox is secure",
    "POST /v3/templates teamID": "the key selects the project",
    "GET /templates teamID": "the key selects the project",
    "GET /v2/templates teamID": "the key selects the project",
    "GET /templates/{template_id}/builds/{build_id}/logs source": "a build has one log",
    "POST /v2/templates/{template_id}/builds/{build_id} fromImageRegistry.awsRegion": "the image's name has the region",
}
WRONG_TYPE = [[[0]]]


def generated_modules(package):
    found = pkgutil.walk_packages(package.__path__, package.__name__ + ".")
    return [importlib.import_module(m.name) for m in found if not m.ispkg]


def route_of(module):
    method, path = re.search(r'"method": "(\w+)",\s+"url": f?"([^"]+)"', inspect.getsource(module)).groups()
    return f"{method.upper()} {path}"


OPERATIONS = {route_of(m): m for m in generated_modules(e2b.api.client.api) + generated_modules(e2b.volume.client.api)}


def models_in(annotation, package):
    """Returns the generated models that a type annotation names."""
    models = importlib.import_module(package + ".models")
    return [model for name in re.findall(r"\w+", annotation) if hasattr(model := getattr(models, name, None), "from_dict")]


def wrong_bodies(annotation, package):
    """Yields the path of each field below a type, and a value of that type in which only that field is wrong."""
    for model in models_in(annotation, package):
        source = inspect.getsource(model)
        attributes = dict(re.findall(r"^    (\w+): (.+?)(?=\n    \w+: |\n\n)", source.split('"""')[-1], re.M | re.S))
        keys = re.findall(r'field_dict\["([^"]+)"\] = (\w+)', source) + re.findall(r'^ +"([^"]+)": (\w+),$', source, re.M)
        assert len(keys) == len(attributes) - ("additional_properties" in attributes), f"cannot read {model}"
        for key, attribute in [*keys, ("*", "additional_properties")]:
            nested = list(wrong_bodies(attributes.get(attribute, ""), package))
            for path, value in nested or ([] if key == "*" else [([], WRONG_TYPE)]):
                body = {key: value}
                yield [key, *path], [body] if "list[" in annotation else body


@pytest.fixture(scope="module")
def world():
    """One object of each kind, and the values that name them in paths and queries."""
    name = "py-" + uuid.uuid4().hex[:12]
    build = e2b.Template.build(e2b.Template().from_template("base").run_cmd("true"), name)
    secret, volume = e2b.Secret.create(name, "value"), e2b.Volume.create(name)
    volume.write_file("/file", "text")
    with e2b.Sandbox.create() as sandbox:
        sandbox.commands.run("true")
        sandbox.create_snapshot()
        config = sandbox.connection_config
        headers = {"X-API-Key": config.api_key}
        with httpx.Client(base_url=config.api_url, headers=headers, timeout=60) as api:
            ids = {"sandbox_id": sandbox.sandbox_id, "template_id": build.template_id, "build_id": build.build_id, "hash_": "abc"}
            ids |= {"secret_id": secret.secret_id, "volume_id": volume.volume_id, "alias": name, "tag": "default"}
            yield api, ids, sandbox, volume


def sender(world, route):
    """Returns a function that sends a request to a route, with its required query parameters."""
    api, ids, _, volume = world
    method, path = route.split()
    query = {"sandbox_ids": ids["sandbox_id"], "tag": "default", "path": "/" if path.endswith("/dir") else "/file"}
    headers = {"Authorization": "Bearer " + volume.token} if path.startswith("/volumecontent") else {}
    return lambda params=None, **options: api.request(
        method, path.format(**ids), params=query | (params or {}), headers=headers, **options
    )


def unread_fields(send, module):
    body = inspect.signature(module._get_kwargs).parameters.get("body")
    for path, wrong in wrong_bodies(str(body.annotation), module.__name__.rsplit(".", 3)[0]) if body else []:
        response = send(json=wrong)
        if response.status_code != 400 or not {path[-1], "array"} <= set(re.findall(r"\w+", response.text)):
            yield ".".join(path)


def unread_parameters(send, module, is_get):
    for parameter in re.findall(r'params\["([^"]+)"\]', inspect.getsource(module)):
        response = send({parameter: "\x00nonsense"})
        if response.status_code == 400:
            continue
        if is_get and len(response.content) == len(send().content):
            yield parameter
        if not is_get and send({parameter: "true"}).status_code == send({parameter: "false"}).status_code:
            yield parameter


def test_the_sdk_has_the_expected_layout():
    assert len(OPERATIONS) >= 60 and {" ".join(key.split()[:2]) for key in UNREAD} <= OPERATIONS.keys()
    paths = [".".join(path) for path, _ in wrong_bodies("NewSandboxV2", "e2b.api.client")]
    assert {"templateID", "network.egressProxy.tls.caCert", "network.rules.*.transform.headers"} <= set(paths)


@pytest.mark.parametrize("route", OPERATIONS)
def test_rest_operation(world, route):
    api, ids, _, _ = world
    module, send = OPERATIONS[route], sender(world, route)
    method, path = route.split()
    if method == "GET":  # the SDK's parser fails if a required field is missing
        response = send()
        assert response.is_success, response.text
        assert module._parse_response(client=None, response=response) is not None
    else:  # with a malformed body, and objects that do not exist
        response = api.request(method, path.format(**dict.fromkeys(ids, "absent")), content="{")
        assert response.status_code in (400, 403, 404), response.text
    unread = {*unread_fields(send, module), *unread_parameters(send, module, method == "GET")}
    assert unread == {key.split()[2] for key in UNREAD if key.startswith(route + " ")}


def wrong_messages(message):
    """Yields the name of each field below a Protobuf message, and a message in which only that field is wrong."""
    for field in message.fields:
        nested = getattr(field.value, "message", None)
        yield field.json_name, {field.json_name: WRONG_TYPE}
        for name, value in wrong_messages(nested) if nested else []:
            yield f"{field.json_name}.{name}", {field.json_name: value}


RPCS = {f"/{s.type_name}/{m.name}": m for file in (process_pb, filesystem_pb) for s in file.desc().services for m in s.methods}


@pytest.mark.parametrize("path", RPCS)
def test_agent_call(world, path):
    (client, _, sandbox, _), method = world, RPCS[path]
    headers = sandbox.connection_config.sandbox_headers

    def send(message):
        body, kind = json.dumps(message).encode(), "application/json"
        if method.method_kind != "unary":
            body, kind = struct.pack(">BI", 0, len(body)) + body, "application/connect+json"
        return client.post(sandbox.envd_api_url + path, content=body, headers=headers | {"Content-Type": kind})

    assert "unmarshal" in send("not a message").text
    assert [name for name, message in wrong_messages(method.input) if "unmarshal" not in send(message).text] == []
