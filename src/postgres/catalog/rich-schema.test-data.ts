/** A schema with the cases that a reader of the catalog can get wrong. It is valid from Postgres 13 on. */
export const RICH_SCHEMA = `
  CREATE DOMAIN short AS varchar(5) DEFAULT 'none';
  CREATE DOMAIN shorter AS short NOT NULL;
  CREATE SEQUENCE falling INCREMENT -2 MINVALUE -9000000000000000001 CYCLE;
  CREATE TABLE plain (
    id bigint GENERATED ALWAYS AS IDENTITY, gone int, code shorter, label text COLLATE "C" NOT NULL,
    n int DEFAULT nextval('falling'), twice int GENERATED ALWAYS AS (n * 2) STORED, during int4range,
    CONSTRAINT plain_key PRIMARY KEY (label, id) INCLUDE (n),
    CONSTRAINT plain_later UNIQUE (n) DEFERRABLE,
    CONSTRAINT plain_apart EXCLUDE USING gist (during WITH &&));
  CREATE UNIQUE INDEX plain_partial ON plain (code) WHERE n > 0;
  CREATE UNIQUE INDEX plain_lower ON plain (id, lower(label));
  CREATE UNIQUE INDEX plain_pattern ON plain (label text_pattern_ops);
  ALTER TABLE plain DROP gone, ADD tags text[] DEFAULT '{a,"b c"}', ADD area box DEFAULT '(1,1),(0,0)',
    ADD CONSTRAINT plain_unchecked CHECK (n <> 0) NOT VALID, REPLICA IDENTITY USING INDEX plain_pattern;

  CREATE TABLE events (id int, day int, note text, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
  CREATE TABLE events_old (note text, day int NOT NULL, id int NOT NULL);
  ALTER TABLE events ATTACH PARTITION events_old FOR VALUES FROM (0) TO (10);
  CREATE TABLE events_new PARTITION OF events FOR VALUES FROM (10) TO (20) PARTITION BY HASH (id);
  CREATE TABLE events_leaf PARTITION OF events_new FOR VALUES WITH (MODULUS 1, REMAINDER 0);
  ALTER TABLE events ADD added int DEFAULT 7;

  CREATE TABLE mother (a int);
  CREATE TABLE father (b int CONSTRAINT positive CHECK (b > 0));
  CREATE TABLE child (a int, own serial, PRIMARY KEY (own) DEFERRABLE) INHERITS (father, mother);

  CREATE SCHEMA "Odd.schema";
  CREATE UNLOGGED TABLE "Odd.schema"."it's ""odd""" ("Ünï, {code}" int, item int, value int,
    CONSTRAINT "to events" FOREIGN KEY (item, "Ünï, {code}") REFERENCES events (day, id) ON DELETE CASCADE);
  CREATE TABLE empty ();
  CREATE VIEW labels AS SELECT label FROM plain`;
