/**
 * Generates random Postgres protocol messages for the tables of protocol.test.ts. The router accepts every generated
 * statement if the settings `strata.scatter` and `strata.multi_shard` are on.
 */
import type { Random } from '../../../src/sharding/plan/random-statements.test-data.ts';
import { close, COPY_DONE, COPY_FAIL, copyData, describe, FLUSH, parse, query, SYNC } from '../pool/client-messages.ts';
import { bindPortal, closePortal, describePortal, execute } from './messages.ts';

const KEYED = [
  'SELECT id, x FROM items WHERE k = $1 ORDER BY id',
  "SELECT x, name, current_setting('application_name') FROM items JOIN kinds USING (id) WHERE k = $1 ORDER BY id",
  'UPDATE items SET x = x + 1 WHERE k = $1 AND id = 1 RETURNING x',
  'UPDATE items SET x = -1 WHERE k = $1',
  'INSERT INTO items VALUES ($1, 50, 0)',
  'DELETE FROM items WHERE k = $1 AND id >= 50',
];
const CONTROL = ['BEGIN', 'BEGIN', 'COMMIT', 'COMMIT', 'ROLLBACK', 'SAVEPOINT a', 'ROLLBACK TO a', 'RELEASE a'];
const OTHERS = [
  ...['SELECT 1', '', 'TABLE jobs', 'SELECT count(*), sum(x) FROM items', 'SHOW application_name'],
  ...['UPDATE kinds SET name = left(md5(name), 4) WHERE id = 1 RETURNING name', 'UPDATE jobs SET id = id + 1'],
  ...["SET application_name = 'a'", "SET application_name = 'b'", "SELECT set_config('application_name', 'c', true)"],
  ...['FETCH 1 c', 'CLOSE c', 'CLOSE ALL', "COMMENT ON TABLE items IS 'x'"],
];

/** Returns random messages that end with a Sync or a Query. */
export function randomBatch(random: Random, keys: readonly number[]): Buffer[] {
  const pick = <T>(choices: readonly T[]): T => choices[random(choices.length)]!;
  const maybe = (message: Buffer): Buffer[] => (random(4) === 0 ? [message] : []);
  const withKey = (text: string): string => text.replace('$1', String(pick(keys)));
  const statement = (): string => pick(pick([KEYED, KEYED, CONTROL, CONTROL, OTHERS]));
  const some = <T>(make: () => T): T[] => Array.from({ length: 1 + random(3) }, make);

  const extended = (): Buffer[] => {
    const [text, name, portal] = [statement(), pick(['', '', 's']), pick(['', '', 'p'])];
    const isSuspended = text === KEYED[0] && random(2) === 0;
    return [
      ...[close(name), parse(name, text), ...maybe(describe(name)), ...maybe(FLUSH), closePortal(portal)],
      ...[bindPortal(portal, name, text.includes('$1') ? [pick(keys)] : []), ...maybe(describePortal(portal))],
      ...[...maybe(FLUSH), ...(isSuspended ? [execute(portal, 1)] : []), execute(portal), closePortal(portal)],
    ];
  };

  const kind = random(20);
  if (kind === 0) return [query(`DECLARE c CURSOR FOR ${withKey(KEYED[0]!)}`)];
  if (kind === 1)
    return [query('COPY items FROM STDIN'), copyData(`${pick(keys)}\t51\t0\n`), pick([COPY_DONE, COPY_FAIL])];
  if (kind < 8) return [query(withKey(statement()))];
  if (kind < 12) return [query(some(() => withKey(statement())).join(';'))];
  return [...some(extended).flat(), SYNC];
}
