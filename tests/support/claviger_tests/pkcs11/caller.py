"""Loads the module, and makes the calls that `cryptoki.Module` sends it. A crash here fails one test instead of ending pytest."""

import ctypes
import pickle
import sys
from collections.abc import Callable
from typing import Any

GUARD = b"\xa5" * 16


def to_word(value: Any, after_call: list[Callable[[], object]]) -> int:
    """Also adds the steps that copy the module's output back into `value`. They keep the memory alive until then."""
    if value is None or isinstance(value, int):
        return value or 0
    is_list = isinstance(value, list)
    content = b"".join(to_word(item, after_call).to_bytes(8, sys.byteorder) for item in value) if is_list else bytes(value)
    memory = ctypes.create_string_buffer(content + GUARD, len(content) + len(GUARD))

    def copy_back() -> None:
        written = memory.raw[: len(content)]
        assert memory.raw.endswith(GUARD), "the module wrote beyond a buffer"
        if is_list:
            value[:] = [word if isinstance(item, int) else item for item, word in zip(value, memoryview(written).cast("L"))]
        elif isinstance(value, bytearray):
            value[:] = written
        else:
            assert written == content, "the module changed its input"

    after_call.append(copy_back)
    return ctypes.addressof(memory)


def main() -> None:
    functions = ctypes.POINTER(ctypes.c_ulong)()
    assert ctypes.CDLL(sys.argv[1]).C_GetFunctionList(ctypes.byref(functions)) == 0
    while sys.stdin.buffer.peek(1):  # type: ignore[union-attr]
        index, arguments = pickle.load(sys.stdin.buffer)
        # The list begins with its version, which is padded to one word.
        function = ctypes.CFUNCTYPE(ctypes.c_ulong, *[ctypes.c_ulong] * len(arguments))(functions[1 + index])
        after_call: list[Callable[[], object]] = []
        answer = function(*(to_word(argument, after_call) for argument in arguments))
        for step in after_call:
            step()
        pickle.dump((answer, arguments), sys.stdout.buffer)
        sys.stdout.flush()


if __name__ == "__main__":
    main()
