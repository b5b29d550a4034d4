#!/usr/bin/python3
"""Asks a Prometheus all queries of the Grafana dashboard, and checks its targets and alert rules.

dashboard.py PROMETHEUS_URL INSTANCE    prints what is missing; exit code 1 if anything is
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

DASHBOARD = Path(__file__).parents[2] / "config/grafana/dashboards/nostr-gateway.json"


def ask(prometheus: str, path: str, **parameters: str) -> Any:
    url = f"{prometheus}/api/v1/{path}?{urlencode(parameters)}"
    with build_opener(ProxyHandler({})).open(url, timeout=60) as answer:
        return json.load(answer)["data"]


def queries(panel: Any) -> Iterator[str]:
    yield from (target["expr"] for target in panel.get("targets", []))
    for inner in panel.get("panels", []):
        yield from queries(inner)


def may_be_empty(query: str) -> bool:
    """The compose file has no upstream relays, and panels of causes show only those that occurred."""
    shows_causes = query.endswith("> 0") and not query.startswith("sum by (outcome)")
    return "nostr_gateway_upstream_" in query or shows_causes


def problems(prometheus: str, instance: str) -> Iterator[str]:
    targets = ask(prometheus, "targets")["activeTargets"]
    if [target["health"] for target in targets] != ["up", "up"]:
        yield f"not both gateways are scraped: {[target['lastError'] for target in targets]}"
    rules = [rule for group in ask(prometheus, "rules")["groups"] for rule in group["rules"]]
    if not rules or any(rule["health"] != "ok" for rule in rules):
        yield "not all alert rules are evaluated"
    variables = {"$instance": instance, "$topic": ".+", "$__rate_interval": "1m", "$__range": "1h"}
    asked = list(queries(json.loads(DASHBOARD.read_text())))
    if not asked:
        yield "the dashboard has no queries"
    for query in asked:
        for name, value in variables.items():
            query = query.replace(name, value)
        if not ask(prometheus, "query", query=query)["result"] and not may_be_empty(query):
            yield f"no answer: {query}"


if __name__ == "__main__":
    sys.exit("\n".join(problems(*sys.argv[1:])) or None)
