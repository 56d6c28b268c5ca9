"""The driver of the Python library, as README.md describes it: `python_driver.py blocking`, or `asyncio`."""

import asyncio
import inspect
import json
import sys
from typing import Any

import claviger

Json = dict[str, Any]
KINDS = {
    claviger.RefusedError: "refused",
    claviger.DeniedError: "denied",
    claviger.UnavailableError: "unavailable",
    claviger.BrokenError: "broken",
    claviger.ConfigError: "config",
}


def to_json(result: Any) -> Json:
    """The answer for an error, a plaintext, or any of the library's results with named fields."""
    if isinstance(result, Exception):
        kind, reason = KINDS.get(type(result), "io"), getattr(result, "reason", "")
        return {"error": {"kind": kind, "reason": reason, "message": str(result)}}
    if isinstance(result, bytes):
        return {"plaintext": result.hex()}
    names = ("plaintext", "ciphertext", "signature", "version", "pem", "name", "primary_version")
    fields = {name: getattr(result, name) for name in names if hasattr(result, name)}
    return {name: value.hex() if isinstance(value, bytes) else value for name, value in fields.items()}


def to_item(request: Json) -> claviger.Item:
    data = bytes.fromhex(request.get("plaintext", request.get("ciphertext", "")))
    options = (request.get(name) for name in ("context", "destination", "new_context"))
    return claviger.Item(request["name"], data, *options)


def to_sign_item(request: Json) -> claviger.SignItem:
    return claviger.SignItem(request["name"], bytes.fromhex(request["data"]), request.get("version", 0))


async def answer(client: Any, request: Json) -> Json:
    op, name, context = request["op"], request.get("name"), request.get("context")

    async def call(*args: Any, method: str = op, **options: Any) -> Any:
        result = getattr(client, method)(*args, **options)
        return await result if inspect.isawaitable(result) else result

    def binary(field: str) -> bytes:
        return bytes.fromhex(request.get(field, ""))

    match op:
        case "encrypt" | "decrypt":
            return to_json(await call(name, to_item(request).data, context))
        case "re_encrypt":
            item = to_item(request)
            return to_json(
                await call(name, item.data, context, destination=item.destination, new_context=item.new_context)
            )
        case "encrypt_batch" | "decrypt_batch" | "re_encrypt_batch":
            return {"results": [to_json(result) for result in await call(map(to_item, request["items"]))]}
        case "generate_data_key":
            return to_json(await call(name, context))
        case "random_bytes":
            return {"data": (await call(request["length"])).hex()}
        case "sign":
            return to_json(await call(name, binary("data"), jws=request.get("jws", False)))
        case "sign_batch":
            return {"results": [to_json(result) for result in await call(map(to_sign_item, request["items"]))]}
        case "verify":
            return to_json(await call(name, binary("data"), binary("signature"), version=request.get("version", 0)))
        case "public_key":
            return to_json(await call(name, version=request.get("version", 0)))
        case "public_key_set":
            return {"jwks": await call(name)}
        case "create_key":
            return to_json(await call(name, request.get("algorithm", "AES_256_GCM"), request_id=binary("request_id")))
        case "get_key" | "rotate_key":
            return to_json(await call(name))
        case "destroy_key":
            await call(name)
            return {}
        case "list_keys":
            return {"names": [key.name for key in await call(request["parent"])]}
        case "encrypt_file" | "decrypt_file":
            with open(request["input"], "rb") as source, open(request["output"], "wb") as destination:
                return to_json(await call(name, source, destination, context, method=op.replace("file", "stream")))
        case "revision":
            return {"revision": client.revision}
        case "at_least":
            return to_json(await call(request["revision"]))
    raise ValueError(f"unknown op {op}")


async def main(client_type: Any) -> None:
    try:
        client = client_type()
    except claviger.Error as error:
        for _ in sys.stdin:
            print(json.dumps(to_json(error)), flush=True)
        return
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            result = await answer(client, json.loads(line))
        except (claviger.Error, OSError) as error:
            result = to_json(error)
        print(json.dumps(result), flush=True)
    if closing := client.close():
        await closing


if __name__ == "__main__":
    asyncio.run(main({"blocking": claviger.Client, "asyncio": claviger.AsyncClient}[sys.argv[1]]))
