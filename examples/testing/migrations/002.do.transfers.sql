CREATE TABLE transfers (
  id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  sender citext NOT NULL REFERENCES accounts,
  recipient citext NOT NULL REFERENCES accounts,
  amount integer NOT NULL CHECK (amount > 0)
);

CREATE FUNCTION announce_transfer() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  PERFORM pg_notify('transfers', NEW.id::text);
  RETURN NULL;
END
$$;

CREATE TRIGGER announce AFTER INSERT ON transfers FOR EACH ROW EXECUTE FUNCTION announce_transfer();
