"""A program plugin. The file in its argument has its mode: accept, refuse ("spam"), hold ("doubtful") or fail."""

import json
import sys
from pathlib import Path

for line in sys.stdin:
    event, mode = json.loads(line)["event"], Path(sys.argv[1]).read_text()
    if mode == "fail":
        sys.exit(1)
    action = "reject" if mode == "refuse" and "spam" in event["content"] else "accept"
    if mode == "hold" and "doubtful" in event["content"]:
        action = "hold"
    print(json.dumps({"id": event["id"], "action": action, "msg": "blocked: spam"}), flush=True)
