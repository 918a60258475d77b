/** SQL that finds operators in the catalogs. */

const BTREE = 403;

/** SQL for the oid of the operator by which a B-tree finds values equal. `opclass`: SQL for its oid. */
export const equalityOf = (opclass: string): string => `(
  SELECT (SELECT amopopr FROM pg_amop WHERE amopfamily = opcfamily AND amoplefttype = opcintype AND amoprighttype = opcintype AND amopstrategy = 3)
  FROM pg_opclass WHERE oid = ${opclass} AND opcmethod = ${BTREE})`;

/** SQL for an operator as a statement names it, whatever its path is. `oid`: SQL. */
export const operatorNamed = (oid: string): string =>
  `(SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_operator WHERE oid = ${oid})`;
