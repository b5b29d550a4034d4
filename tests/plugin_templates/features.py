import asyncio
import json

from _fetch import fetch
from wit_world.exports.queries import Query, QueryVerdict, QueryVerdict_Reject
from wit_world.imports import jobs
from wit_world.imports.types import Context, Event, Verdict


class Filter:
    def init(self) -> None:
        pass

    async def evaluate(self, event: Event, context: Context) -> Verdict:
        await asyncio.gather(asyncio.sleep(0))
        if event.content == "fail":
            int(event.content)  # Fails here.
        return jobs.wait_for(event.content)


class Background:
    async def run(self, job: str) -> None:
        print("fetched", json.loads(fetch(job).body)["word"], "for", jobs.waiting()[0].created_at)


class Queries:
    async def check(self, query: Query) -> QueryVerdict:
        return QueryVerdict_Reject(f"no {query.verb.name.lower()}")
