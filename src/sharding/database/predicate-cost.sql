-- Makes Postgres evaluate the built-in regex, LIKE and jsonb predicates after the shard key comparison. These
-- predicates could otherwise raise an error on leftover rows that belong to another shard.
--
-- Postgres evaluates a scan's conditions in order of increasing cost, so a slightly higher planner cost is enough.
-- Conditions with several function calls need no change, because they already cost more than the comparison.

UPDATE pg_proc SET procost = :'cost' WHERE oid < 16384 AND prorettype = 'bool'::regtype AND procost < 2
  AND prosrc ~ 'regex|like|^jsonb_(bool|path_)';
