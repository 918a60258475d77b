CREATE EXTENSION citext;

CREATE TABLE accounts (
  name citext PRIMARY KEY,
  balance integer NOT NULL CHECK (balance >= 0)
);
