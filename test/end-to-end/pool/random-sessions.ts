/** The schema and the random steps of the differential test of the pool (pool-differential.test.ts). */
import { escapeLiteral } from 'pg';
import {
  bind,
  close,
  COPY_DONE,
  COPY_FAIL,
  copyData,
  describe,
  DESCRIBE_PORTAL,
  EXECUTE,
  extended,
  FLUSH,
  parse,
  query,
  SYNC,
} from './client-messages.ts';
import { MAJOR } from './pooled-postgres.ts';

/**
 * Whether the random sessions are allowed to send a Query between an Execute and its Sync. After that sequence,
 * Postgres 18 and later leave the transaction open, and fail the next statement with "unexpected state STARTED". The
 * direct connection would then give no valid result to compare the pool with.
 */
const CAN_QUERY_BEFORE_SYNC = MAJOR < 18;

export const SCHEMA = `
  DROP SCHEMA IF EXISTS public, other CASCADE; CREATE SCHEMA public; CREATE SCHEMA other;
  CREATE TABLE things (id int, a varchar(10), b int); INSERT INTO things VALUES (1, '11', 21), (2, '12', 22);
  CREATE TABLE other.things (id int, a text); INSERT INTO other.things VALUES (1, '31');
  CREATE VIEW shown AS SELECT 1 AS n;
  CREATE FUNCTION made() RETURNS TABLE (n int) LANGUAGE sql AS 'SELECT 1';
  CREATE TABLE loaded (n int CHECK (n < 90));
  CREATE TABLE deferred (n int UNIQUE DEFERRABLE INITIALLY DEFERRED);
  CREATE SEQUENCE first; CREATE SEQUENCE second START 1000;
  CREATE TABLE rows (tenant text); INSERT INTO rows VALUES ('1'), ('2'), ('2'), ('3');
  ALTER TABLE rows ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
  CREATE POLICY own ON rows USING (tenant = current_setting('app.tenant', true));
  CREATE FUNCTION run(statement text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE statement; RETURN 1; END';
  CREATE TABLE commands (statement text);
  CREATE FUNCTION run_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.statement; RETURN NULL; END';
  CREATE TRIGGER run BEFORE INSERT ON commands FOR EACH ROW EXECUTE FUNCTION run_row();
  GRANT ALL ON SCHEMA public, other TO guest;
  GRANT ALL ON things, rows, loaded, commands, first TO guest`;

const SETTINGS = {
  work_mem: ['5MB', '6MB'],
  TimeZone: ['Asia/Tokyo', 'Europe/Oslo'],
  DateStyle: ['German', 'ISO'],
  search_path: ['other', 'public'],
  application_name: ['one', `it's "two"`],
  transaction_timeout: ['1h', '2h'],
  default_transaction_isolation: ['repeatable read', 'read committed'],
  extra_float_digits: ['-3', '2'],
  'app.tenant': ['1', '2', '3'],
  role: ['guest', 'none'],
};
const OTHER_SETTINGS = [
  `SET TIME ZONE 'America/Lima'`,
  'SET TIME ZONE LOCAL',
  `SET SCHEMA 'other'`,
  'SET ROLE guest',
  'RESET ROLE',
  'SET SESSION AUTHORIZATION DEFAULT',
  'SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ',
  'RESET ALL',
];
const READS = [
  `SELECT current_user, ${Object.keys(SETTINGS)
    .map((name) => `current_setting('${name}', true)`)
    .join(', ')}`,
  `SELECT to_timestamp(0), pi(), count(*) FROM public.rows`,
  'SELECT count(*), sum(n) FROM public.loaded',
  'SELECT name, statement FROM pg_prepared_statements ORDER BY name',
  'SELECT * FROM things ORDER BY id',
];
const SEQUENCES = [
  `SELECT nextval('public.first')`,
  `SELECT nextval('public.second')`,
  `SELECT currval('public.first')`,
  'SELECT lastval()',
  `SELECT setval('public.second', 2000)`,
  'DISCARD SEQUENCES',
];
const TRANSACTIONS = ['BEGIN', 'BEGIN', 'SAVEPOINT one', 'ROLLBACK TO one', 'SELECT 1/0', 'DEALLOCATE ALL'];
const DDL = [
  'ALTER TABLE public.things ADD c int DEFAULT 3',
  'ALTER TABLE public.things DROP c',
  'ALTER TABLE public.things RENAME a TO x',
  'ALTER TABLE public.things RENAME x TO a',
  'ALTER TABLE public.things DROP a, ADD a varchar(10) DEFAULT 13',
  'ALTER TABLE public.things ALTER a TYPE varchar(20)',
  'ALTER TABLE public.things ALTER a TYPE varchar(10)',
  'ALTER TABLE public.things ALTER b TYPE text',
  'ALTER TABLE public.things ALTER b TYPE int USING b::int',
  'CREATE TABLE public.next AS TABLE public.things; DROP TABLE public.things; ALTER TABLE public.next RENAME TO things',
  'ALTER TABLE other.things RENAME TO gone',
  'ALTER TABLE other.gone RENAME TO things',
  'CREATE OR REPLACE VIEW public.shown AS SELECT 1 AS n, 2 AS m',
  'DROP VIEW public.shown; CREATE VIEW public.shown AS SELECT 3 AS n',
  `DROP FUNCTION public.made; CREATE FUNCTION public.made() RETURNS TABLE (m text) LANGUAGE sql AS 'SELECT 2'`,
  `DROP FUNCTION public.made; CREATE FUNCTION public.made() RETURNS TABLE (n int) LANGUAGE sql AS 'SELECT 4'`,
];

const PREPARED = {
  plain: [
    'SELECT * FROM things ORDER BY id',
    'SELECT * FROM public.shown',
    'SELECT * FROM public.made()',
    'UPDATE things SET id = id WHERE id = 1 RETURNING *',
    'SELECT current_user, count(*) FROM public.rows',
  ],
  withParameter: ['SELECT id FROM things WHERE b = $1', 'UPDATE things SET b = $1 WHERE id = 0'],
};
/** COPY scripts, each with its number of COPY FROM STDIN commands. */
const COPIES: readonly (readonly [string, number])[] = [
  ['COPY public.loaded FROM STDIN', 1],
  ['COPY public.loaded FROM STDIN', 1],
  ['COPY public.deferred FROM STDIN', 1], // The COPY into `deferred` fails at commit.
  ['COPY public.missing FROM STDIN', 1], // The COPY into `missing` fails before CopyInResponse.
  // The COPY with FREEZE fails after CopyInResponse, before reading data.
  ['COPY public.loaded FROM STDIN (FREEZE)', 1],
  ['COPY public.loaded FROM STDIN; SELECT 1; COPY public.loaded FROM STDIN', 2],
  ['COPY (SELECT 6 / n FROM generate_series(3, 0, -1) AS n) TO STDOUT', 0],
  ['COPY (SELECT 1) TO STDOUT', 1],
];
/** Statements that pin a pooled client to its backend until DISCARD ALL. */
export const PINS = [
  'CREATE TEMP TABLE mine AS SELECT 1 AS n',
  'PREPARE mine AS SELECT 7',
  'DECLARE mine CURSOR WITH HOLD FOR SELECT 8',
  'LISTEN mine',
];
const PINNED_READS = ['TABLE mine', 'EXECUTE mine', 'FETCH mine', 'SELECT pg_listening_channels()'];

export class RandomSteps {
  readonly random: (below: number) => number;

  constructor(random: (below: number) => number) {
    this.random = random;
  }

  pick<T>(from: readonly T[]): T {
    return from[this.random(from.length)]!;
  }

  /**
   * Returns the next random protocol messages. They finish every COPY that they start, and every extended-query
   * sequence ends with a Sync.
   */
  next(isInTransaction: boolean): Buffer[] {
    if (isInTransaction && this.random(4) === 0) return this.#statement(this.pick(['COMMIT', 'COMMIT', 'ROLLBACK']));
    const messages = this.pick([
      () => this.#statement(this.#setting()),
      () => this.#statement(this.#setting()),
      () => this.#statement(this.pick(READS)),
      () => this.#statement(this.pick(READS)),
      () => this.#statement(this.pick(SEQUENCES)),
      () => this.#statement(this.pick(TRANSACTIONS)),
      () => this.#statement(this.pick(this.random(2) === 0 ? PINNED_READS : TRANSACTIONS)),
      () => [query(this.pick(DDL))],
      () => this.#prepared(),
      () => this.#prepared(),
      () => this.#prepared(),
      () => this.#prepared(),
      () => this.#copy(),
    ])();
    return this.random(4) === 0 ? [...messages, ...this.next(false)] : messages;
  }

  /**
   * Returns, at random, either the statement itself or SQL that runs it indirectly through a function, a trigger or a
   * DO block.
   */
  indirect(statement: string): string {
    const literal = escapeLiteral(statement);
    return this.pick([
      statement,
      statement,
      `SELECT public.run(${literal})`,
      `INSERT INTO public.commands VALUES (${literal})`,
      `DO $$ BEGIN EXECUTE ${literal}; END $$`,
    ]);
  }

  #statement(text: string): Buffer[] {
    if (this.random(2) === 0) return [query(text)];
    return [...extended(text), this.random(10) === 0 && CAN_QUERY_BEFORE_SYNC ? query('SELECT 1') : FLUSH, SYNC];
  }

  #setting(): string {
    const [name, values] = this.pick(Object.entries(SETTINGS));
    const value = escapeLiteral(this.pick(values));
    return this.indirect(
      this.pick([
        `SET ${name} = ${value}`,
        `/* a comment */ set session ${name} to ${value}`,
        `SET LOCAL ${name} = ${value}`,
        `SELECT set_config('${name}', ${value}, false)`,
        `SELECT set_config('${name.slice(0, 2)}' || '${name.slice(2)}', ${value}, ${this.random(2) === 0})`,
        this.pick([`RESET ${name}`, `SET ${name} TO DEFAULT`]),
        this.pick(OTHER_SETTINGS),
      ]),
    );
  }

  #prepared(): Buffer[] {
    const messages: Buffer[] = [];
    for (let left = 1 + this.random(2); left > 0; left--) {
      const name = this.pick(['', 'one', 'one', 'two', 'with_parameter']);
      const hasParameter = name === 'with_parameter';
      const prepare = [close(name), parse(name, this.pick(hasParameter ? PREPARED.withParameter : PREPARED.plain))];
      const bound = bind(name, hasParameter ? '21' : undefined);
      messages.push(
        ...this.pick([
          prepare,
          [...prepare, describe(name), bound, EXECUTE],
          [describe(name)],
          [bound, EXECUTE],
          [bound, EXECUTE],
          [bound, DESCRIBE_PORTAL, EXECUTE],
        ]),
      );
    }
    return [...messages, SYNC];
  }

  #copy(): Buffer[] {
    const [text, count] = this.pick(COPIES);
    const isExtended = count < 2 && this.random(2) === 0;
    // Prepare COPY as a named statement. If it were the unnamed statement, a later random step could execute it again
    // without sending any COPY data.
    const execute = [close('copy'), parse('copy', text), bind('copy'), EXECUTE];
    const messages = isExtended ? [...execute, this.pick([SYNC, SYNC, FLUSH])] : [query(text)];
    for (let copy = 0; copy < count; copy++) {
      for (let left = this.random(5); left > 0; left--) {
        const rows = this.pick(['1\n', '2\n3\n', '4\n'.repeat(50), '5', 'bad\n', '99\n']);
        messages.push(this.pick([copyData(rows), copyData(rows), SYNC, FLUSH]));
      }
      messages.push(this.random(5) === 0 ? COPY_FAIL : COPY_DONE);
    }
    return isExtended ? [...messages, SYNC] : messages;
  }
}
