"""The entry point of the component. It awaits the plugin's methods, and reports exceptions with their line."""

import asyncio
import importlib
import random
import sys
import time
from traceback import walk_tb
from types import SimpleNamespace
from typing import Any

from componentize_py_types import Err
from wit_world import exports
from wit_world.exports.queries import Query, QueryVerdict
from wit_world.exports.rotation import Decision, Topic
from wit_world.imports import log
from wit_world.imports.types import Context, Event, Verdict

module = importlib.import_module("NAME".replace("-", "_"))


class EventLoop(asyncio.BaseEventLoop):
    """An event loop with only tasks and timers. The default one needs sockets."""

    _selector = SimpleNamespace(select=time.sleep)

    def _process_events(self, events: object) -> None:
        pass


loop = EventLoop()


def describe(error: BaseException) -> str:
    frames = [(frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__)]
    own = [(file, line) for file, line in frames if file != __file__ and not file.startswith("/python/")]
    places = [f" at {file.rpartition('/')[2]}:{line}" for file, line in reversed(own[:8])]
    return f"{type(error).__name__}: {error}{''.join(places)}"


def call(cls: str, name: str, *values: object) -> Any:
    result = getattr(getattr(module, cls)(), name)(*values)
    return loop.run_until_complete(result) if asyncio.iscoroutine(result) else result


def attempt(cls: str, name: str, *values: object) -> None:
    """Calls a method whose error is a text."""
    try:
        call(cls, name, *values)
    except BaseException as error:
        if isinstance(error, Err) and isinstance(error.value, str):
            raise
        raise Err(describe(error)) from None


def decide(expected: Any, wanted: str, cls: str, name: str, *values: object) -> Any:
    """Calls a method that decides something. An exception traps, so it is logged first."""
    try:
        result = call(cls, name, *values)
        if not isinstance(result, expected):
            raise TypeError(f"{name} returned {result!r}, which is not {wanted}")
        return result
    except BaseException as error:
        log.write(log.Level.ERROR, f"uncaught {describe(error)}")
        raise


def init(cls: str) -> None:
    sys.stdout = sys.stderr  # Line-buffered.
    random.seed()  # Otherwise all instances share the seed of the build.
    asyncio._set_running_loop(None)  # componentize-py's loop works only in async exports.
    attempt(cls, "init")


class Filter(exports.Filter):
    def init(self) -> None:
        init("Filter")

    def evaluate(self, event: Event, context: Context) -> Verdict:
        return decide(Verdict, "a verdict", "Filter", "evaluate", event, context)


class Background(exports.Background):
    def run(self, job: str | None) -> None:
        attempt("Background", "run", job)


class Queries(exports.Queries):
    def check(self, query: Query) -> QueryVerdict:
        return decide(QueryVerdict, "a verdict", "Queries", "check", query)


class Routing(exports.Routing):
    def init(self) -> None:
        init("Routing")

    def topics(self, event: Event, context: Context) -> list[str] | None:
        return decide(list | None, "a list of topics or None", "Routing", "topics", event, context)

    def may_visit(self, topic: str) -> bool:
        return decide(bool, "True or False", "Routing", "may_visit", topic)


class Rotation(exports.Rotation):
    def init(self) -> None:
        init("Rotation")

    def decide(self, topic: Topic) -> Decision:
        return decide(Decision, "a decision", "Rotation", "decide", topic)
