/**
 * A branch can have a later major than the server that it follows, and prints definitions with parts that the server
 * never had. The statements for that server therefore choose their form when they run.
 */
import { literal } from '../../postgres/sql-text.ts';
import { block } from './patch-guards.ts';

const NAME = String.raw`(?:"(?:[^"]|"")*"|[\w$.])+`;
const MULTIRANGE = new RegExp(
  String.raw`^(CREATE TYPE ${NAME} AS RANGE\s*\([^]*?),\s*multirange_type_name\s*=\s*${NAME}`,
  'i',
);
const PRIVILEGES = new RegExp(
  `^((?:ALTER DEFAULT PRIVILEGES(?: FOR ROLE ${NAME})?(?: IN SCHEMA ${NAME})? )?` +
    '(?:GRANT|REVOKE)(?: GRANT OPTION FOR)?) ([A-Z, ]+?)( ON [^]*)',
);

/** Returns a schema statement with its semicolon, in a form that also runs on Postgres 13. */
export function forAnyMajor(statement: string): string {
  if (MULTIRANGE.test(statement)) return fromMajor(14, statement, statement.replace(MULTIRANGE, '$1'));
  const [, verb, list = '', rest] = PRIVILEGES.exec(statement) ?? [];
  const privileges = list.split(/, */);
  if (!privileges.includes('MAINTAIN')) return `${statement};\n`;
  const others = privileges.filter((each) => each !== 'MAINTAIN');
  return fromMajor(17, statement, others.length === 0 ? undefined : `${verb} ${others.join(', ')}${rest}`);
}

function fromMajor(major: number, statement: string, earlier: string | undefined): string {
  return block(`BEGIN IF current_setting('server_version_num')::int >= ${major}0000 THEN
  EXECUTE ${literal(statement)};${earlier === undefined ? '' : `\nELSE\n  EXECUTE ${literal(earlier)};`}
END IF; END`);
}
