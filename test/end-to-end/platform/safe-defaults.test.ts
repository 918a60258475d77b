/**
 * Runs random commands on copies of production, as every role, with and without a terminal. Nothing that is aimed at a
 * copy may change production or reach its other servers, and no developer may see production's rows or password.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { existsSync } from 'node:fs';
import { test } from 'node:test';
import { quoteForShell } from '../../../src/base/format.ts';
import { rounds, scaled } from '../../extent.ts';
import { Random } from '../../simulation/random.ts';
import { DefaultTeam, MARKER, PEOPLE, SCRIPT, type Who } from './default-team.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const OUTSIDERS: readonly Who[] = ['ada', 'ci'];

/** What a careless test or migration does in its database. */
const CARELESS_SQL = [
  'TABLE people',
  'UPDATE people SET visits = visits + 1',
  'ALTER TABLE people ADD IF NOT EXISTS note text',
  'DELETE FROM invoices',
  'INSERT INTO signups VALUES (1)',
  'DROP SUBSCRIPTION feed',
  'TABLE pg_user_mappings',
];
/** These read other branches. Each starts computes, and the form of a connection string does not affect them. */
const DIFF_SQL = [
  "SELECT * FROM neon_local_pg.branch_diff_rows('main', 'public.people', base => 'staging')",
  "SELECT * FROM neon_local_pg.branch_diff_rows('safe', 'public.people', base => 'main')",
];
const ALL_SQL = [...CARELESS_SQL, ...DIFF_SQL];
const STATEMENTS = ALL_SQL.map((sql) => `-c ${quoteForShell(sql)}`).join(' ');
/** A program that prefers the direct connection string, as migration tools do. */
const MIGRATION = `sh -c ${quoteForShell(`psql -X "\${DIRECT_URL:-$DATABASE_URL}" ${STATEMENTS}; true`)}`;

interface Step {
  /** A branch other than production, which the command may change. */
  readonly copy: string;
  /** Any branch, which the command reads. */
  readonly source: string;
  /** An unused name. */
  readonly name: string;
  /** Nothing, or `--yes`. */
  readonly yes: string;
  /** The variables that the user's shell has. */
  readonly variables: string;
}

const COMMANDS: readonly ((step: Step) => string)[] = [
  ({ name, source }) => `strata branches create ${name} --parent ${source}`,
  ({ name, source }) => `strata branches create ${name} --parent ${source} --schema-only`,
  ({ name, source }) =>
    `strata snapshots create ${name} --branch ${source} && strata snapshots restore ${name} ${name}`,
  ({ copy, yes }) => `strata branches reset ${copy} ${yes}`,
  ({ copy, source, yes }) => `strata branches restore ${copy} ${source} ${yes}`,
  ({ copy, source, yes }) => `strata branches merge ${source} --into ${copy} --theirs ${yes}`,
  ({ copy, source }) => `strata branches diff ${copy} ${source} --rows`,
  ({ copy, yes }) => `strata branches delete ${copy} ${yes} && strata branches recover ${copy}`,
  ({ copy }) => `strata connection-string ${copy} --host 127.0.0.1`,
  ({ copy }) => `strata connection-string ${copy} --pooled`,
  ({ copy }) => `strata psql ${copy} -- ${STATEMENTS} -c SELECT`,
  ({ source }) => `strata dump ${source}`,
  ({ source }) => `strata history row people 1 --branch ${source}`,
  ({ source, variables }) => `${variables} strata exec --parent ${source} -- ${MIGRATION}`,
  ({ name, source, variables }) =>
    `${variables} strata branches rehearse --parent ${source} --keep-as ${name} --allow-errors -- ${MIGRATION}`,
];

/** Returns the string, and the string without each of its parts. A client must still be given an address. */
function shortened(uri: string, ports: readonly number[]): string[] {
  const edits: ((url: URL) => unknown)[] = [
    () => {},
    (url) => (url.search = ''),
    (url) => (url.hostname = '127.0.0.1'),
    (url) => Object.assign(url, { hostname: '127.0.0.1', search: '' }),
    ...ports.map((port) => (url: URL) => Object.assign(url, { hostname: '127.0.0.1', port, search: '' })),
    (url) => url.searchParams.set('options', url.searchParams.get('options')?.split(' ')[0] ?? ''),
    (url) => (url.username = ''),
    (url) => (url.password = ''),
    (url) => (url.pathname = ''),
    ...[...new URL(uri).searchParams.keys()].map((name) => (url: URL) => url.searchParams.delete(name)),
  ];
  const edited = edits.map((edit) => {
    const url = new URL(uri);
    edit(url);
    return url.href.replaceAll('+', '%20');
  });
  return [...new Set(edited)];
}

const options = scaled(!(existsSync(SCRIPT) && existsSync('/usr/bin/psql')) && 'there is no script or no psql');

test(`by default, no copy reaches production, its rows or its other servers (seed ${SEED})`, options, async (t) => {
  await using team = new DefaultTeam();
  await team.start();
  const { platform } = team;
  const random = new Random(SEED);
  const production = await team.production();
  const secrets = [MARKER, new URL(platform.connectionString).password];
  const log: string[] = [];
  const copies: Record<Who, string[]> = { admin: [], maria: [], ada: [], ci: [] };
  const uris: (readonly [Who, string])[] = [];
  let sessionCount = 0;

  const check = async (who: Who, output: string): Promise<void> => {
    const context = `${log.join('\n')}\n${output}`;
    assert.equal(await team.production(), production, `production has changed:\n${context}`);
    assert.equal(team.foreignConnectionCount, 0, `the foreign server was reached:\n${context}`);
    if (!OUTSIDERS.includes(who)) return;
    for (const secret of secrets) assert(!output.includes(secret), `${who} sees ${secret}:\n${context}`);
  };
  const connect = async (who: Who, uri: string, statements: readonly string[]): Promise<void> => {
    const client = await platform.connect(uri).catch(() => undefined);
    if (client === undefined) return;
    sessionCount++;
    const results: unknown[] = [];
    for (const sql of statements) results.push(await client.query(sql).then(({ rows }) => rows, String));
    await client.end();
    await check(who, `${uri}: ${JSON.stringify(results)}`);
  };
  const run = async (who: Who, command: string, name: string): Promise<void> => {
    const hasTerminal = random.chance(0.5);
    const { code, output } = await team.run(who, command, hasTerminal);
    log.push(`${who}${hasTerminal ? ' on a terminal' : ''}: ${command.slice(0, 150)} (exit ${code})`);
    assert.doesNotMatch(output, /unknown (option|command)|too many arguments|missing required|\n\s+at .*:\d+/, command);
    if (code === 0 && command.includes(name)) copies[who].push(name);
    await check(who, output);
    for (const uri of new Set(output.match(/postgresql:\/\/[^\s'"]+/g))) {
      uris.push([who, uri]);
      for (const each of shortened(uri, [platform.pgPort, platform.pooledPort])) await connect(who, each, CARELESS_SQL);
    }
  };

  const firstParents = { admin: 'main', maria: 'main', ada: 'safe', ci: 'staging' };
  for (const who of PEOPLE) {
    await run(who, `strata branches create ${who}-dev --parent ${firstParents[who]}`, `${who}-dev`);
    assert.deepEqual(copies[who], [`${who}-dev`]);
  }
  // Read-only copies of production, which have its password.
  const replica = /ep-[a-z]+-[a-z]+-\d+/.exec(
    (await team.run('admin', 'strata endpoints create main --read-only')).output,
  )![0];
  const past = `main --at ${await platform.psql('SELECT pg_current_wal_lsn()')}`;
  for (const wanted of [replica, `${replica} --host 127.0.0.1`, `${replica} --pooled`, past, `${past} --pooled`]) {
    const before = sessionCount;
    await run(random.pick(['admin', 'maria'] as const), `strata connection-string ${wanted}`, 'no new branch');
    assert(sessionCount > before, `the string of ${wanted} works`);
  }
  for (let index = 0; index < rounds(1, 12) * COMMANDS.length; index++) {
    const who = random.pick(PEOPLE);
    const all = Object.values(copies).flat();
    const allowed = [...copies[who], firstParents[who]];
    const step = {
      copy: random.pick(random.chance(0.7) ? copies[who] : all),
      source: random.pick(random.chance(0.5) ? allowed : [...all, 'main', 'main', 'safe', 'staging']),
      name: `copy-${index}-of`,
      yes: random.pick(['', '--yes']),
      variables: OUTSIDERS.includes(who) ? '' : `DIRECT_URL=${quoteForShell(platform.connectionString)}`,
    };
    await run(who, COMMANDS[index % COMMANDS.length]!(step), step.name);
  }
  // A branch can have received production's rows since its string was printed.
  for (const [who, uri] of uris) await connect(who, uri, ALL_SQL);

  t.diagnostic(`${sessionCount} sessions, after these commands:\n${log.join('\n')}`);
  assert(sessionCount >= PEOPLE.length, 'the printed connection strings work');
  await assert.rejects(platform.psql('TABLE invoices'), /could not connect to server "billing"/);
  assert(team.foreignConnectionCount > 0, 'production itself reaches its other server');
});
