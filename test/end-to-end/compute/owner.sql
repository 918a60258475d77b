-- What applications, migration tools and administrators do as the owner of a project, one statement a line, and what comes of it where it is not done:
--   refused: …       with an error that says this
--   since N          Postgres N, which has it first
--   if installed     or not, by what the machine has
CREATE ROLE app LOGIN PASSWORD 'secret-1';
CREATE ROLE app2 LOGIN CREATEDB CREATEROLE BYPASSRLS; -- since 16
CREATE ROLE repl LOGIN REPLICATION; -- refused: to create r
ALTER ROLE app SET statement_timeout = '1min';
GRANT pg_read_all_data, pg_write_all_data, pg_monitor, pg_maintain, pg_signal_backend TO app; -- since 17
GRANT pg_create_subscription, pg_checkpoint TO app; -- since 16
GRANT app TO CURRENT_USER;
SET ROLE app;
RESET ROLE;
CREATE DATABASE shop;
CREATE DATABASE shop_icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de-DE';
CREATE DATABASE shop_en TEMPLATE template0 LC_COLLATE 'en_US.UTF-8' LC_CTYPE 'en_US.UTF-8'; -- if installed
CREATE DATABASE shop_copy TEMPLATE shop;
CREATE DATABASE shop_of_app OWNER app;
ALTER DATABASE shop SET timezone = 'Europe/Berlin';
ALTER DATABASE shop RENAME TO shop2;
DROP DATABASE shop_copy WITH (FORCE);
CREATE SCHEMA app AUTHORIZATION app;
ALTER SCHEMA public OWNER TO CURRENT_USER;
DROP SCHEMA public CASCADE;
CREATE SCHEMA IF NOT EXISTS public;
GRANT ALL ON SCHEMA public TO public;
CREATE TABLE t (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, v text);
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
ALTER TABLE t DISABLE TRIGGER ALL;
ALTER TABLE t OWNER TO app;
REASSIGN OWNED BY app TO CURRENT_USER;
ALTER DEFAULT PRIVILEGES FOR ROLE app GRANT SELECT ON TABLES TO app2; -- since 16
CREATE COLLATION german (provider = icu, locale = 'de-u-co-phonebk');
CREATE PUBLICATION p1 FOR TABLE t;
CREATE PUBLICATION p2 FOR ALL TABLES;
CREATE PUBLICATION p3 FOR TABLES IN SCHEMA public;
SELECT pg_create_logical_replication_slot('s1', 'pgoutput'); -- refused: replication slots
CREATE SUBSCRIPTION s1 CONNECTION 'host=127.0.0.1 port=1 dbname=x password=x' PUBLICATION p WITH (connect = false); -- since 16
CREATE FUNCTION et() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
CREATE EVENT TRIGGER et ON ddl_command_end EXECUTE FUNCTION et();
SET session_replication_role = replica;
SET log_statement = 'all';
SET log_min_duration_statement = 0;
SET track_functions = 'all';
SET track_io_timing = on;
SET deadlock_timeout = '100ms';
SET temp_file_limit = '1GB';
SET lc_messages = 'C';
ALTER ROLE app SET log_statement = 'all';
ALTER SYSTEM SET work_mem = '64MB'; -- refused: Change endpoint settings with "strata endpoints update"
SELECT pg_reload_conf();
LOAD 'auto_explain';
SELECT count(*) FROM pg_stat_activity WHERE query <> '';
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app';
SELECT pg_stat_reset();
SELECT count(*) FROM pg_stat_replication;
SELECT count(*) FROM pg_hba_file_rules; -- refused: The project setting allowed_ips controls which clients can connect.
SELECT count(*) FROM pg_ls_waldir();
SELECT pg_current_wal_lsn();
SELECT pg_export_snapshot();
SELECT pg_log_standby_snapshot(); -- since 16
SELECT pg_create_restore_point('x'); -- refused: This function is not needed:
SELECT pg_switch_wal(); -- refused: This function is not needed:
SELECT rolpassword FROM pg_authid LIMIT 1;
SELECT count(*) FROM pg_show_replication_origin_status();
VACUUM ANALYZE;
VACUUM FULL pg_catalog.pg_class;
REINDEX TABLE CONCURRENTLY t;
REINDEX DATABASE stratadb;
REINDEX SYSTEM stratadb;
CHECKPOINT;
COPY t (v) FROM PROGRAM 'echo x'; -- refused: Anyone can COPY to stdout or from stdin.
COPY t TO '/tmp/x'; -- refused: Anyone can COPY to stdout or from stdin.
SELECT lo_create(0);
SELECT lo_import('/etc/hostname'); -- refused: This function reads files on the server.
CREATE TYPE mood AS ENUM ('a', 'b');
CREATE CAST (mood AS int) WITH INOUT;
CREATE OPERATOR CLASS my_ops FOR TYPE int4 USING btree AS OPERATOR 1 <, FUNCTION 1 btint4cmp(int4, int4); -- refused: An incorrect definition could crash the server.
CREATE TEXT SEARCH CONFIGURATION mine (COPY = english);
CREATE TEXT SEARCH DICTIONARY d (TEMPLATE = ispell, DictFile = ispell_sample, AffFile = ispell_sample);
CREATE TABLESPACE ts LOCATION '/tmp'; -- refused: Omit the tablespace:
CREATE LANGUAGE plperlu; -- refused: Its functions could access the server's files and programs.
CREATE FUNCTION c() RETURNS int LANGUAGE c AS 'x', 'y'; -- refused: Functions in this language could access the server's files and programs.
CREATE AGGREGATE mysum (int) (sfunc = int4pl, stype = int, initcond = '0');
SECURITY LABEL ON TABLE t IS 'x'; -- refused: no security label providers
COMMENT ON DATABASE stratadb IS 'mine';
SET SESSION AUTHORIZATION app; -- refused: Use SET ROLE.
RESET SESSION AUTHORIZATION;
DROP OWNED BY app CASCADE;
DROP ROLE app2; -- since 16
CREATE EXTENSION "amcheck" CASCADE;
CREATE EXTENSION "autoinc" CASCADE;
CREATE EXTENSION "bloom" CASCADE;
CREATE EXTENSION "bool_plperl" CASCADE; -- if installed
CREATE EXTENSION "bool_plperlu" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "btree_gin" CASCADE;
CREATE EXTENSION "btree_gist" CASCADE;
CREATE EXTENSION "citext" CASCADE;
CREATE EXTENSION "cube" CASCADE;
CREATE EXTENSION "dblink" CASCADE;
CREATE EXTENSION "dict_int" CASCADE;
CREATE EXTENSION "dict_xsyn" CASCADE;
CREATE EXTENSION "earthdistance" CASCADE;
CREATE EXTENSION "file_fdw" CASCADE; -- refused: It reads files on the server.
CREATE EXTENSION "fuzzystrmatch" CASCADE;
CREATE EXTENSION "hstore" CASCADE;
CREATE EXTENSION "hstore_plperl" CASCADE; -- if installed
CREATE EXTENSION "hstore_plperlu" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "hstore_plpython3u" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "insert_username" CASCADE;
CREATE EXTENSION "intagg" CASCADE;
CREATE EXTENSION "intarray" CASCADE;
CREATE EXTENSION "isn" CASCADE;
CREATE EXTENSION "jsonb_plperl" CASCADE; -- if installed
CREATE EXTENSION "jsonb_plperlu" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "jsonb_plpython3u" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "lo" CASCADE;
CREATE EXTENSION "ltree" CASCADE;
CREATE EXTENSION "ltree_plpython3u" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "moddatetime" CASCADE;
CREATE EXTENSION "pageinspect" CASCADE; -- refused: Its functions require a superuser.
CREATE EXTENSION "pg_buffercache" CASCADE;
CREATE EXTENSION "pg_freespacemap" CASCADE;
CREATE EXTENSION "pg_prewarm" CASCADE;
CREATE EXTENSION "pg_stat_statements" CASCADE;
CREATE EXTENSION "pg_surgery" CASCADE; -- refused: Restore the branch
CREATE EXTENSION "pg_trgm" CASCADE;
CREATE EXTENSION "pg_visibility" CASCADE;
CREATE EXTENSION "pg_walinspect" CASCADE;
CREATE EXTENSION "pgcrypto" CASCADE;
CREATE EXTENSION "pgrowlocks" CASCADE;
CREATE EXTENSION "pgstattuple" CASCADE;
CREATE EXTENSION "plperl" CASCADE; -- if installed
CREATE EXTENSION "plperlu" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "plpython3u" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "pltcl" CASCADE;
CREATE EXTENSION "pltclu" CASCADE; -- refused: Its functions could access the server's files and programs.
CREATE EXTENSION "postgres_fdw" CASCADE;
CREATE EXTENSION "refint" CASCADE; -- refused: Use foreign keys.
CREATE EXTENSION "seg" CASCADE;
CREATE EXTENSION "sslinfo" CASCADE;
CREATE EXTENSION "tablefunc" CASCADE;
CREATE EXTENSION "tcn" CASCADE;
CREATE EXTENSION "tsm_system_rows" CASCADE;
CREATE EXTENSION "tsm_system_time" CASCADE;
CREATE EXTENSION "unaccent" CASCADE;
CREATE EXTENSION "uuid-ossp" CASCADE;
CREATE EXTENSION "xml2" CASCADE;
