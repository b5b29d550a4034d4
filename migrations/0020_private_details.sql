-- JSON: what a gateway knows about a private topic beside its rosters. Empty for topics of earlier releases.
ALTER TABLE private_topics ADD COLUMN details TEXT NOT NULL DEFAULT '';
