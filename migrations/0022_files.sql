-- The rights to the files in the folder `files`. A file may be missing there, and is then fetched on demand.

CREATE TABLE file_uploads (
    hash        BLOB    NOT NULL,
    uploader    BLOB    NOT NULL,
    is_guest    INTEGER NOT NULL,
    uploaded_at INTEGER NOT NULL,
    -- 1 once a note of its uploader has named it. It then ends with the last note that names it.
    is_named    INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (hash, uploader)
) STRICT;

-- The notes in private topics that name a hash, up to the log position `files` in the table `state`.
CREATE TABLE file_notes (
    hash   BLOB NOT NULL,
    topic  TEXT NOT NULL,
    id     BLOB NOT NULL,
    author BLOB NOT NULL,
    PRIMARY KEY (hash, topic, id)
) STRICT;

-- The topics that a file has entered: by its uploader's note, or because a member has delivered it.
CREATE TABLE file_topics (
    hash  BLOB NOT NULL,
    topic TEXT NOT NULL,
    PRIMARY KEY (hash, topic)
) STRICT;
