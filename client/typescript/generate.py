#!/usr/bin/env python3
"""Generates src/generated from the .proto files. Needs protoc and Python's protobuf, as `make setup` installs them.

Usage: generate.py [--check]    with --check, change nothing, and exit 1 if a file is out of date
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pb2 as pb

HERE = Path(__file__).resolve().parent
PROTOS = HERE.parent.parent / "proto/proto"
HEADER = "// Generated from the .proto files by `make generate`. Do not edit.\n"
Field = pb.FieldDescriptorProto
SCALARS = {"string": "string", "bytes": "Buffer", "bool": "boolean", "uint64": "bigint", "int64": "bigint"}
SCALARS |= dict.fromkeys(["uint32", "int32", "double"], "number")
# The key of the field 58417, `option (retry)`, as a varint.
RETRY_TAG = bytes([0x88, 0xC3, 0x1C])
POLICIES = {1: "ALWAYS", 2: "SEQUENTIAL", 3: "ONLY_IF_UNSENT"}


def read_files() -> list[Any]:
    with tempfile.NamedTemporaryFile() as output:
        flags = ["--include_imports", "--include_source_info", f"--descriptor_set_out={output.name}"]
        subprocess.run(["protoc", "-I", PROTOS, *flags, *sorted(PROTOS.glob("claviger/v1/*.proto"))], check=True)
        files = pb.FileDescriptorSet.FromString(output.read()).file
    return [file for file in files if file.name != "google/protobuf/descriptor.proto"]


def short(name: str) -> str:
    return name.rpartition(".")[2]


def lower_first(name: str) -> str:
    return name[0].lower() + name[1:]


def wire_type(field: Any) -> str:
    return short(field.type_name) or Field.Type.Name(field.type).removeprefix("TYPE_").lower()


def typescript_type(field: Any) -> str:
    return short(field.type_name) or SCALARS[wire_type(field)]


def describe_field(message: Any, field: Any) -> tuple[str, dict[str, Any]]:
    """Returns the field's declaration in TypeScript, and its description for protobuf.js."""
    name, schema = field.json_name, {"id": field.number, "type": wire_type(field)}
    for entry in message.nested_type:
        if entry.options.map_entry and entry.name == short(field.type_name):
            key, value = entry.field
            return f"{name}: Record<string, {typescript_type(value)}>", schema | {"keyType": wire_type(key), "type": wire_type(value)}
    if field.label == Field.LABEL_REPEATED:
        return f"{name}: {typescript_type(field)}[]", schema | {"rule": "repeated"}

    is_optional = field.type == Field.TYPE_MESSAGE or field.HasField("oneof_index")
    return f"{name}{'?' if is_optional else ''}: {typescript_type(field)}", schema


def describe_method(method: Any) -> tuple[str, dict[str, Any]]:
    request, response = short(method.input_type), short(method.output_type)
    argument = f"requests: Inputs<{request}>" if method.client_streaming else f"request: Input<{request}>"
    result = "AsyncGenerator" if method.server_streaming else "Promise"
    [policy] = method.options.SerializeToString().removeprefix(RETRY_TAG)

    schema = {"request": request, "response": response, "retry": POLICIES[policy]}
    schema |= {"requestStream": method.client_streaming, "responseStream": method.server_streaming}
    return f"{lower_first(method.name)}({argument}, options?: CallOptions): {result}<{response}>", schema


def read_comments(file: Any) -> dict[tuple[int, ...], str]:
    """The keys are paths of field numbers and indexes in descriptor.proto."""
    if file.package != "claviger.v1":
        return {}
    texts = {tuple(place.path): place.leading_comments for place in file.source_code_info.location}
    return {path: "/** " + re.sub(r"\s+", " ", text).strip().replace("*/", "*\\/") + " */" for path, text in texts.items() if text}


def declare_interface(name: str, members: list[str], path: tuple[int, int], comments: dict[tuple[int, ...], str]) -> list[str]:
    lines = ["", *filter(None, [comments.get(path)]), f"export interface {name} {{"]
    for index, member in enumerate(members):
        # Fields of a message and methods of a service both have the number 2.
        if comment := comments.get((*path, 2, index)):
            lines.append(f"  {comment}")
        lines.append(f"  {member};")
    return [*lines, "}"]


def format_table(name: str, rows: dict[str, Any]) -> str:
    return f"export const {name} = {{\n" + "".join(f"  {json.dumps(key)}: {json.dumps(row)},\n" for key, row in rows.items()) + "};\n"


def generate() -> dict[str, str]:
    lines = [HEADER, 'import type { CallOptions, Input, Inputs } from "../types.js";']
    types: dict[str, Any] = {}
    methods: dict[str, Any] = {}
    stubs = []
    for file in read_files():
        comments = read_comments(file)
        for enum in file.enum_type:
            types[enum.name] = {"values": {value.name: value.number for value in enum.value}}
            lines += ["", f"export type {enum.name} =" + "".join(f'\n  | "{value.name}"' for value in enum.value) + ";"]

        for index, message in enumerate(file.message_type):
            fields = {field.json_name: describe_field(message, field) for field in message.field}
            types[message.name] = {"fields": {name: schema for name, (_, schema) in fields.items()}}
            for field in message.field:
                if field.HasField("oneof_index"):
                    oneofs = types[message.name].setdefault("oneofs", {})
                    oneofs.setdefault(message.oneof_decl[field.oneof_index].name, {"oneof": []})["oneof"].append(field.json_name)
            members = [declaration for declaration, _ in fields.values()]
            lines += declare_interface(message.name, members, (file.MESSAGE_TYPE_FIELD_NUMBER, index), comments)

        for index, service in enumerate(file.service):
            described = {f"{service.name}/{method.name}": describe_method(method) for method in service.method}
            methods |= {name: schema for name, (_, schema) in described.items()}
            members = [declaration for declaration, _ in described.values()]
            lines += declare_interface(f"{service.name}Stub", members, (file.SERVICE_FIELD_NUMBER, index), comments)
            stubs.append(f"{lower_first(service.name)}: {service.name}Stub")

    lines += declare_interface("Stubs", stubs, (0, 0), {})
    schema = [HEADER, format_table("types: Record<string, object>", types), format_table("methods", methods)]
    return {"v1.ts": "\n".join(lines) + "\n", "schema.ts": "\n".join(schema)}


def main(arguments: list[str]) -> None:
    if arguments not in ([], ["--check"]):
        sys.exit(__doc__)
    for name, text in generate().items():
        path = HERE / "src/generated" / name
        if not arguments:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path} is out of date; run: make generate")


if __name__ == "__main__":
    main(sys.argv[1:])
