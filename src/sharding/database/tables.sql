-- The tables of the `strata_shards` schema in revision 1. The files revision-N.sql change them.
--
-- Existing databases store this schema, so it is a persistent format. Its objects are made members of the plpgsql
-- extension, so that dumps leave them out.

CREATE SCHEMA strata_shards;
GRANT USAGE ON SCHEMA strata_shards TO PUBLIC;

-- One row. "oids" are pairs of this shard's OID and the home shard's. "turn" counts exclusive global transactions.
CREATE TABLE strata_shards.schema (id int NOT NULL, content json, tables jsonb, oids json, turn bigint NOT NULL);
INSERT INTO strata_shards.schema (id, turn) VALUES (0, 0);
CREATE TABLE strata_shards.version_0 ();

-- One row. "held" are the buckets of which rows may exist, and "move" is the token of an undo into this shard.
CREATE TABLE strata_shards.shard (number int NOT NULL, held int4range NOT NULL, move text, cleaned jsonb);
INSERT INTO strata_shards.shard VALUES (1, int4range(0, 4096));

-- Row changes that another shard must get: 1 for an added row, -1 for a removed one.
CREATE TABLE strata_shards.changes (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, relation oid NOT NULL, line text NOT NULL, sign int NOT NULL);

-- The two-phase commits that the home shard has decided, for as long as another shard may have them prepared.
CREATE TABLE strata_shards.commits (name text PRIMARY KEY);
