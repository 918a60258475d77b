import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { programEnvironment } from './program-environment.ts';
import { runSetup } from './setup-environment.ts';

const QUERY = '?options=endpoint%3Dep-copy&sslmode=require';
const COPY = `postgresql://owner:new@db.example.com:55432/shop${QUERY}`;
const JDBC = `jdbc:postgresql://db.example.com:55432/shop${QUERY}&user=owner&password=new`;
const KEYWORDS = 'host=db.example.com port=55432 user=owner password=new dbname=shop';
const OUTSIDE = 'postgres://app:p@ss/w#rd@rds.example.org/app';

const root = mkdtempSync(join(tmpdir(), 'strata-environment-'));
for (const name of ['.git', 'app/prisma', 'empty/.git']) mkdirSync(join(root, name), { recursive: true });
after(() => rmSync(root, { recursive: true }));

const environmentOf = (inherited: Record<string, string>, directory = 'empty') =>
  programEnvironment(COPY, inherited, { directory: join(root, directory) });

test('the usual variables name the copy, whether or not they were set', () => {
  const expected = { DIRECT_URL: COPY, POSTGRES_URL: COPY, FLYWAY_URL: JDBC, PGDATABASE: 'shop' };
  assert.partialDeepStrictEqual(environmentOf({}), expected);
  const inherited = { DIRECT_URL: OUTSIDE, POSTGRES_URL: 'prisma+postgres://a/', FLYWAY_URL: '', PGDATABASE: OUTSIDE };
  assert.partialDeepStrictEqual(environmentOf(inherited), expected);
  assert.equal(environmentOf({})['GOOSE_DBSTRING'], undefined);
});

test("a variable of any name that leads to the platform or the application's server keeps only its form", () => {
  for (const [before, expected] of [
    [OUTSIDE, COPY],
    ['postgresql+asyncpg://a@rds.example.org:6543/app', COPY.replace('postgresql', 'postgresql+asyncpg')],
    ['postgres://a@other,ep-main.db.example.com/shop', COPY],
    ['postgres://a@127.16.0.1:55433/shop', COPY],
    ['postgres://a@10.0.0.1/shop?options=endpoint%3Dep-main', COPY],
    ['postgres:///queue?host=rds.example.org', COPY.replace('shop', 'queue')],
    ['-Xmx1g -Durl=jdbc:postgresql://rds.example.org/app -Da=b', `-Xmx1g -Durl=${JDBC} -Da=b`],
    [`{"url":"${OUTSIDE}"}`, `{"url":"${COPY}"}`],
    ["host = rds.example.org password='a b' dbname=app", `${KEYWORDS} options=endpoint=ep-copy sslmode=require`],
    [
      'pgsql:host=db.example.com;dbname=shop',
      `pgsql:${KEYWORDS.replaceAll(' ', ';')};options=endpoint=ep-copy;sslmode=require`,
    ],
    [
      'Host=rds.example.org;Database=app;Username=app',
      'Host=db.example.com;Port=55432;Database=shop;Username=owner;Password=new;Options=endpoint=ep-copy;SSL Mode=require',
    ],
  ] as const) {
    assert.equal(environmentOf({ DATABASE_URL: OUTSIDE, ANY: before })['ANY'], expected);
  }
  const { SHADOW_DATABASE_URL: shadow } = environmentOf({ SHADOW_DATABASE_URL: 'postgres://a@127.16.0.2/shop' });
  assert.equal(shadow, COPY.replace('shop', 'shop_shadow'));
});

test("a connection string keeps the application's parameters, but not those of its server", () => {
  const path = '%20-c%20search_path%3Dapp';
  for (const [before, expected] of [
    ['postgres://a@b/c?sslmode=disable&schema=app&password=x&pool_timeout=0', `${COPY}&schema=app&pool_timeout=0`],
    ['postgres://a@b/c?options=endpoint%3Dep-main+-c+search_path=app', COPY.replace('ep-copy', `ep-copy${path}`)],
    ['postgres://a:b?c=d@e/f', COPY],
    ['postgres://a@b/c?channel_binding=require&host=/run&sslrootcert=/ca', COPY],
    ['jdbc:postgresql://b/c?currentSchema=a,b&user=a&ssl=true', `${JDBC}&currentSchema=a,b`],
    [
      "host=b options='-c search_path=app' connect_timeout=5",
      `${KEYWORDS} options='endpoint=ep-copy -c search_path=app' sslmode=require connect_timeout=5`,
    ],
  ] as const) {
    assert.equal(environmentOf({ DB_URL: before })['DB_URL'], expected);
    assert.equal(environmentOf({ DB_URL: expected })['DB_URL'], expected);
  }
  assert.match(environmentOf({ DB_URL: 'Host=b;Database=c;Search Path=app' })['DB_URL']!, /=require;Search Path=app$/);
  const inherited = { DATABASE_URL: 'postgresql+asyncpg://a@b/c?schema=app' };
  assert.equal(environmentOf(inherited)['DATABASE_URL'], `${COPY.replace(':', '+asyncpg:')}&schema=app`);
});

test('a host is replaced together with its port and login', () => {
  const group = (prefix: string, ...values: string[]) =>
    Object.fromEntries(['HOST', 'USER', 'PASSWORD', 'NAME', 'PORT'].map((name, at) => [prefix + name, values[at]!]));
  const old = ['rds.example.org', 'app', 'old', 'app', '5432'];
  const copy = ['db.example.com', 'owner', 'new', 'shop', '55432'];
  assert.partialDeepStrictEqual(
    environmentOf({ ...group('DB_', ...old), ...group('APP_', ...old), FLYWAY_URL: OUTSIDE, PGHOST_UNPOOLED: 'x' }),
    { ...group('DB_', ...copy), ...group('APP_', ...copy), PGHOST_UNPOOLED: copy[0] },
  );
  const spring = { SPRING_DATASOURCE_URL: 'jdbc:postgresql://a/b', SPRING_DATASOURCE_PASSWORD: 'old' };
  assert.equal(environmentOf(spring)['SPRING_DATASOURCE_PASSWORD'], 'new');
});

test('a group is found in each usual spelling, also without a host', () => {
  for (const [host, port, password] of [
    ['POSTGRES_SERVER', 'POSTGRES_PORT', 'POSTGRES_PASSWORD'],
    ['DBHOST', 'DBPORT', 'DBPASS'],
    ['db_host', 'db_port', 'db_password'],
    ['Database__Host', 'Database__Port', 'Database__Pwd'],
  ] as const) {
    const expected = { [host]: 'db.example.com', [port]: '55432', [password]: 'new' };
    assert.partialDeepStrictEqual(environmentOf({ [host]: 'rds', [port]: '5432', [password]: 'old' }), expected);
  }
  const { DB_HOST, DB_PASSWORD } = environmentOf({ DB_PORT: '5432', DB_PASSWORD: 'old' });
  assert.deepEqual([DB_HOST, DB_PASSWORD], ['db.example.com', 'new']);
  assert.equal(environmentOf({ DB_ADDR: 'rds:5432' })['DB_ADDR'], 'db.example.com:55432');
});

test("no variable keeps the original's password or host, or names a file that has them", () => {
  const old = 'a-long-password';
  const inherited = {
    ...{ DATABASE_URL: `postgres://app:${old}@rds.example.org/app`, SECRET: old, JSON: `{"password":"${old}"}` },
    ...{ ALIAS: `postgres://app:${old}@10.0.0.1/app`, DB_WRITER: 'rds.example.org', PRIMARY: 'ep-a.db.example.com:5' },
    ...{ DATABASE_URL_FILE: '/run/url', DB_HOST: 'rds.example.org', DB_PASSWORD_FILE: '/run/password' },
  };
  assert.partialDeepStrictEqual(environmentOf(inherited), {
    ...{ SECRET: 'new', JSON: '{"password":"new"}', ALIAS: COPY, DB_WRITER: 'db.example.com' },
    ...{ PRIMARY: 'db.example.com:55432', DATABASE_URL_FILE: '', DB_PASSWORD_FILE: '', DB_PASSWORD: 'new' },
  });
  assert.equal(environmentOf({ DATABASE_URL: 'postgres://a:test@localhost/a', MODE: 'test' })['MODE'], 'test');
});

test("one env file's engine hides no group of another source, and the files of packages count", () => {
  for (const name of ['mixed/.git', 'mixed/apps/api']) mkdirSync(join(root, name), { recursive: true });
  writeFileSync(join(root, 'mixed/.env.testing'), 'DB_CONNECTION=sqlite');
  writeFileSync(join(root, 'mixed/.env.local'), 'DB_PASSWORD=old');
  writeFileSync(join(root, 'mixed/apps/api/.env'), 'DBHOST=rds\nDBPASS=old');
  const expected = { DB_HOST: 'db.example.com', DB_PASSWORD: 'new', DBHOST: 'db.example.com', DBPASS: 'new' };
  assert.partialDeepStrictEqual(environmentOf({ DB_HOST: 'rds' }, 'mixed'), expected);
});

test('the variables of other services, kept variables and TLS settings are unchanged', () => {
  const others = {
    ...{ ANALYTICS_URL: 'postgres://a@warehouse.example.org/app', TEST_URL: 'postgres://localhost/app_test' },
    ...{ REDIS_URL: 'redis://db.example.com', REDIS_HOST: 'db.example.com', REDIS_DB: '0', SMTP_HOST: 'localhost' },
    ...{ DB_CONNECTION: 'mysql', DB_HOST: 'db.example.com', DB_PASSWORD: 'x', POSTGRES_PASSWORD: 'compose' },
    ...{ DIRECT_URL: 'https://example.com', SPRING_DATASOURCE_URL: 'jdbc:h2:mem:a', GOOSE_DBSTRING: './a.db' },
    ...{
      SQL_SERVER: 'a',
      MSSQL: 'Server=db.example.com;Database=shop',
      PGTZ: 'UTC',
      PGSSLMODE: 'verify-full',
      PGSSLROOTCERT: '/ca',
    },
    ...{ STRATA_KEEP_VARIABLES: 'SOURCE, STRATA_API_KEY', SOURCE: 'postgres://127.16.0.1/a', STRATA_API_KEY: 'k' },
  };
  assert.partialDeepStrictEqual(environmentOf({ ...others, DATABASE_URL: 'postgres://localhost/app' }), others);
  assert.equal(environmentOf({ PGSSLMODE: 'disable' })['PGSSLMODE'], 'require');
});

test("libpq's other ways to a server, and the API key, are removed", () => {
  const removed = { PGHOSTADDR: '10.0.0.1', PGSERVICE: 'a', PGPASSFILE: '/a', STRATA_API_KEY: 'k', NEON_API_KEY: 'k' };
  assert.deepEqual(environmentOf(removed), environmentOf({}));
});

test('the variables that an env file would supply are set', () => {
  writeFileSync(join(root, '.env.test'), `MIGRATOR="${OUTSIDE}"\nPGHOSTADDR=10.0.0.1\nOTHER=1`);
  writeFileSync(join(root, 'app/prisma/.env'), `export DIRECT_URL='${OUTSIDE}' # production`);
  const { MIGRATOR, DIRECT_URL, PGHOSTADDR, OTHER } = environmentOf({}, 'app');
  assert.deepEqual([MIGRATOR, DIRECT_URL, PGHOSTADDR, OTHER], [COPY, COPY, '', undefined]);
  writeFileSync(join(root, 'app/.env'), 'PGSERVICE=production');
  assert.throws(() => environmentOf({}, 'app'), /\.env sets PGSERVICE/);
});

test("process.env names a setup's database while it runs, and never that of another setup", async () => {
  process.env['DIRECT_URL'] = OUTSIDE;
  const before = { ...process.env };
  const seen: unknown[] = [];
  const look = () => seen.push(new URL(process.env['DIRECT_URL']!).pathname);
  const setup = (waitMs: number) => async () => {
    look();
    await new Promise((resolve) => setTimeout(resolve, waitMs));
    look();
  };
  await Promise.all([runSetup(setup(0), COPY), runSetup(setup(20), COPY.replace('shop', 'second'))]);
  assert.deepEqual(seen, ['/shop', '/second', '/none', '/second']);
  await assert.rejects(runSetup(() => assert.fail(), COPY));
  assert.deepEqual({ ...process.env }, before);
});
