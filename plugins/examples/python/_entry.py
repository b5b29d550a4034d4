"""The entry point of the component. It sends `print` to the log, and reports exceptions with their line."""

import importlib
import io
import sys
from traceback import walk_tb

from componentize_py_types import Err
from wit_world import exports
from wit_world.imports import log
from wit_world.imports.types import Context, Event, Verdict


class LogWriter(io.TextIOBase):
    # Code outside of functions runs during the build, when there is no log yet.
    is_open = False
    pending = ""

    def write(self, text: str) -> int:
        self.pending += text
        if self.is_open:
            *lines, self.pending = self.pending.split("\n")
            for line in lines:
                log.write(log.Level.INFO, line)
        return len(text)


def describe(error: BaseException) -> str:
    frames = reversed(list(walk_tb(error.__traceback__))[1:])
    places = [f" at {frame.f_code.co_filename.rpartition('/')[2]}:{line}" for frame, line in frames]
    return f"{type(error).__name__}: {error}{''.join(places[:8])}"


sys.stdout = sys.stderr = output = LogWriter()
try:
    module = importlib.import_module("mentions".replace("-", "_"))
except BaseException:
    # The build prints the error.
    sys.stderr = sys.__stderr__
    raise


class Filter(exports.Filter):
    def init(self) -> None:
        output.is_open = True
        output.write("")
        try:
            module.Filter().init()
        except Err:
            raise
        except BaseException as error:
            raise Err(describe(error)) from None

    def evaluate(self, event: Event, context: Context) -> Verdict:
        try:
            verdict = module.Filter().evaluate(event, context)
            if not isinstance(verdict, Verdict):
                raise TypeError(f"evaluate returned {verdict!r}, which is not a verdict")
            return verdict
        except BaseException as error:
            log.write(log.Level.ERROR, f"uncaught {describe(error)}")
            raise
