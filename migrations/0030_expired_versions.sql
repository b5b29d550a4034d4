-- The newest expired version (NIP-40) of each address. It keeps the older versions away.
CREATE TABLE expired_versions (
    -- SHA-256 of `kind:pubkey:identifier`, because an identifier can be long.
    address BLOB NOT NULL,
    -- As in `deleted_addresses`.
    scope TEXT NOT NULL,
    pubkey BLOB NOT NULL,
    created_at INTEGER NOT NULL,
    id BLOB NOT NULL,
    expires_at INTEGER NOT NULL,
    -- 0 for a stranger's event, 1 for that of a known author, 2 for a kept one.
    class INTEGER NOT NULL,
    -- The signed event, while it is kept as proof for members that were away.
    json TEXT
) STRICT;
CREATE UNIQUE INDEX expired_versions_by_address ON expired_versions (pubkey, address, scope);
CREATE INDEX expired_versions_by_id ON expired_versions (id);

-- Earlier releases recorded a member's expired version as evicted, and kept the older one. It is fetched once more.
DELETE FROM gone WHERE cause & 15 = 6 AND topic IN (SELECT topic FROM topics);
