/** SQL fragments that look up operators in the system catalogs. */

const TAKES_OWN_TYPE = 'amoplefttype = opcintype AND amoprighttype = opcintype';
const BTREE = 403;

/**
 * Returns SQL for the OID of a B-tree operator class's equality operator. `opclass` is an SQL expression for the
 * class's OID.
 */
export const equalityOf = (opclass: string): string => `(
  SELECT (SELECT amopopr FROM pg_amop WHERE amopfamily = opcfamily AND ${TAKES_OWN_TYPE} AND amopstrategy = 3)
  FROM pg_opclass WHERE oid = ${opclass} AND opcmethod = ${BTREE})`;

/**
 * Returns SQL for an operator's schema-qualified `OPERATOR(…)` name, which is independent of search_path. `oid` is an
 * SQL expression.
 */
export const operatorNamed = (oid: string): string =>
  `(SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_operator WHERE oid = ${oid})`;
