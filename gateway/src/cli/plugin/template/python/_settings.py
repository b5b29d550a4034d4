"""Reads the table `[config]` of plugin.toml."""

import json
from typing import TypeVar

from wit_world.imports import config

T = TypeVar("T")


def read_setting(key: str, default: T) -> T:
    """Call it in `init`. The gateway has checked the value against config.schema.json."""
    text = config.get(key)
    return default if text is None else json.loads(text)
