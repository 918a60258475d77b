-- A user's function length(varchar) would be a better match than Postgres' own.
SELECT length('x'::varchar);
