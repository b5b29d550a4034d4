"""Sends notes to the topics that their hashtags name."""

from _settings import read_setting
from wit_world import exports
from wit_world.imports.types import Context, Event


class Routing(exports.Routing):
    known_topics: list[str]

    def init(self) -> None:
        # Each call runs on a new object, so the class keeps the settings.
        Routing.known_topics = read_setting("topics", [])

    def topics(self, event: Event, context: Context) -> list[str] | None:
        hashtags = [tag[1].lower() for tag in event.tags if len(tag) > 1 and tag[0] == "t"]
        topics = [hashtag for hashtag in hashtags if hashtag in self.known_topics]

        # None leaves the choice to others; an empty list would be the choice of no topic.
        return topics or None

    def may_visit(self, topic: str) -> bool:
        return topic in self.known_topics
