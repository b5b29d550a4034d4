"""Gives private topics a new secret, those with many members more often."""

from _settings import read_setting
from wit_world import exports
from wit_world.exports.rotation import Decision, Decision_Keep, Decision_Rotate, Plan, Topic
from wit_world.imports import log

DAY = 86_400


class Rotation(exports.Rotation):
    many: int
    grace: int

    def init(self) -> None:
        # Each call runs on a new object, so the class keeps the settings.
        Rotation.many = read_setting("many", 10)
        Rotation.grace = read_setting("grace", 600)

    def decide(self, topic: Topic) -> Decision:
        days = 1 if len(topic.members) > self.many else 30
        if topic.now - topic.since < days * DAY:
            return Decision_Keep()

        # What a policy logs is recorded as the reason of its decision.
        log.write(log.Level.INFO, f"the secret is at least {days} days old")
        return Decision_Rotate(Plan(grace=self.grace, exclude=[]))
