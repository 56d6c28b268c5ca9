"""The one way to wait for a condition that no event announces."""

import time
from collections.abc import Callable

# Only a failing test waits that long.
WAIT_SECONDS = 120
PAUSE_SECONDS_MIN = 0.02
PAUSE_SECONDS_MAX = 0.3


def wait_until(
    what: str, condition: Callable[[], object], seconds: float = WAIT_SECONDS, retry_on: tuple[type[Exception], ...] = (AssertionError,)
) -> None:
    """Calls `condition` until it returns a true value.

    An error in `retry_on` counts as false, so by default a command may fail meanwhile. Pass `retry_on=()` if nothing may fail.
    """
    began = time.monotonic()
    while True:
        last_error = None
        try:
            if condition():
                return
        except retry_on as error:
            last_error = error

        waited = time.monotonic() - began
        if waited > seconds:
            raise AssertionError(f"timed out after {seconds} s: {what}") from last_error

        # A short wait ends promptly, and a long one leaves the CPU to the nodes.
        time.sleep(min(max(waited / 10, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX))
