"""Refuses notes with too many hashtags, and hides those of strangers that have many."""

from _settings import read_setting
from wit_world import exports
from wit_world.imports import facts, hiding
from wit_world.imports.types import Context, Event, Verdict, Verdict_Accept, Verdict_Reject


class Filter(exports.Filter):
    max_hashtags: int
    max_for_strangers: int
    exempt: list[str]

    def init(self) -> None:
        # Each call runs on a new object, so the class keeps the settings.
        Filter.max_hashtags = read_setting("max_hashtags", 5)
        Filter.max_for_strangers = read_setting("max_for_strangers", 3)
        Filter.exempt = read_setting("exempt", [])

    def evaluate(self, event: Event, context: Context) -> Verdict:
        if event.pubkey in self.exempt:
            return Verdict_Accept()

        hashtags = sum(tag[:1] == ["t"] for tag in event.tags)
        if hashtags > self.max_hashtags:
            return Verdict_Reject(f"{hashtags} hashtags, more than {self.max_hashtags}")
        if hashtags > self.max_for_strangers and facts.class_of_author() == facts.AuthorClass.STRANGER:
            # Without a topic, it is hidden everywhere. The operator can show it with `unhide`.
            hiding.hide(None, f"{hashtags} hashtags from a stranger", None)
        return Verdict_Accept()
