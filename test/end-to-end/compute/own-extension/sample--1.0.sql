CREATE SCHEMA sample;
CREATE FUNCTION sample.answer() RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'sample_answer';
CREATE FUNCTION sample.reset() RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'sample_answer';
CREATE FUNCTION sample.read_server(text) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'sample_answer';
CREATE FUNCTION sample.run(query text, OUT result text) LANGUAGE plpgsql SECURITY DEFINER
  AS 'BEGIN EXECUTE query INTO result; END';
REVOKE ALL ON FUNCTION sample.reset, sample.read_server, sample.run FROM PUBLIC;

-- The worker runs these statements.
CREATE TABLE sample.jobs (command text);

-- A cascaded update runs the trigger as the table's owner.
CREATE TABLE sample.parents (id int PRIMARY KEY);
CREATE TABLE sample.children (id int REFERENCES sample.parents ON UPDATE CASCADE, query text, result text);
CREATE FUNCTION sample.refresh() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN EXECUTE NEW.query INTO NEW.result; RETURN NEW; END';
CREATE TRIGGER refresh BEFORE UPDATE ON sample.children FOR EACH ROW EXECUTE FUNCTION sample.refresh();
