-- Only project owners may call `ask_platform`, because a comparison shows the data of every Postgres role.
REVOKE ALL ON FUNCTION neon_local_pg.ask_platform FROM PUBLIC;
GRANT EXECUTE ON FUNCTION neon_local_pg.ask_platform TO strata_owner;

-- Postgres records the earlier grants of a new extension member as initial privileges, which dumps omit.
ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.ask_platform;
ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.branch_diff;
ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.branch_diff_rows;
ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.branch_diff_schema;
