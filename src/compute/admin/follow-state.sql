-- The position of a followed branch in its source (follow-state.ts).

CREATE SCHEMA strata_follow;
CREATE TABLE strata_follow.state (key text PRIMARY KEY, value text NOT NULL);
ALTER EXTENSION plpgsql ADD SCHEMA strata_follow;
ALTER EXTENSION plpgsql ADD TABLE strata_follow.state;
