/**
 * Tests that sorting, case folding and text search match a plain Postgres with the same locale, in new and in imported
 * projects.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { chmodSync, existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';
import { noDebianPostgres } from '../../clients/programs.ts';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { amcheck, testsVersion, VanillaPostgres } from '../../harness/vanilla.ts';

const WORDS = [
  'äöü',
  'ÄÖÜ',
  'Äpfel',
  'apfel',
  'Zebra',
  'zebra',
  'École',
  'élan',
  'ß',
  'Straße',
  'Ωμέγα',
  'ωμέγα',
  'Привет',
]
  .concat(['привет', 'İstanbul', 'ılık', '漢字', 'a b', 'ab', 'a-b', 'A_c', '1-1', '11', '２', '🙂', 'ǆ', 'ﬁ', ''])
  .map((word) => `('${word}')`);
const TABLE = `
  CREATE EXTENSION citext; CREATE EXTENSION pg_trgm;
  CREATE TABLE words (w text UNIQUE);
  INSERT INTO words VALUES ${WORDS.join(', ')};
  INSERT INTO words SELECT w || '-' || i FROM words, generate_series(1, 2) AS i;
  CREATE INDEX folded ON words (lower(w));
  CREATE INDEX insensitive ON words ((w::citext));
  CREATE INDEX trigrams ON words USING gin (w gin_trgm_ops);
  ANALYZE words`;
const QUESTIONS = [
  'SELECT string_agg(upper(w) || lower(w) || initcap(w), $$,$$ ORDER BY w) FROM words',
  'SELECT string_agg(w, $$,$$ ORDER BY w::citext, w || $$$$) FROM words',
  "SELECT string_agg(w, ',' ORDER BY w) FROM words WHERE w ILIKE 'äÖ%' OR w ~* '^É' OR w ~ '^\\w+$' " +
    "OR w ~ '[[:upper:]]'",
  "SELECT string_agg(w, ',' ORDER BY w) FROM words WHERE w::citext IN ('ÉLAN', 'ωΜέγα-1', 'ZEBRA')",
  "SELECT string_agg(w, ',' ORDER BY w) FROM words WHERE lower(w) = 'привет'",
  "SELECT string_agg(w, ',' ORDER BY w) FROM words WHERE w LIKE 'Ä%' OR w LIKE '1-%'",
  "SELECT string_agg(w, ',' ORDER BY w) FROM words WHERE w % 'STRASSE' OR w % 'Äpfel' OR w ILIKE '%РИВЕ%'",
  "SELECT show_trgm('Äöü élan')::text || to_tsvector('simple', 'Äöü Élan ПРИВЕТ')::text",
  'SELECT md5(string_agg(upper(chr(c)) || lower(chr(c)), $$$$ ORDER BY c)) FROM generate_series(32, 55295) AS c',
];

/** Runs every query with sequential scans enabled and disabled, and returns the results. */
async function answers(client: Client): Promise<string[]> {
  const given: string[] = [];
  for (const setting of ['on', 'off']) {
    await client.query(`SET enable_seqscan = ${setting}`);
    for (const text of QUESTIONS) {
      const { rows } = await client.query({ text, rowMode: 'array' });
      given.push(String((rows as unknown[][])[0]?.[0]));
    }
  }
  return given;
}

describe('text in a new project follows the C.UTF-8 locale', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--pg-version', '17'], env: { STRATA_PROVIDE_LOCALE: '' } });
  });
  after(async () => {
    await platform?.destroy();
  });

  for (const version of [15, 16, 17, 18, 19]) {
    if (!testsVersion(version, 15)) continue;
    test(`text in Postgres ${version} behaves as with C.UTF-8, in initial and new databases`, scaled(), async () => {
      await using server = new VanillaPostgres(version);
      const builtin = version < 17 ? [] : ['--locale-provider=builtin', '--builtin-locale=C.UTF-8'];
      await server.initdb(['--encoding=UTF8', '--locale=C.UTF-8', ...builtin]);
      await server.start({ fsync: 'off' });
      const stock = await server.connect();
      await stock.query(TABLE);
      const expected = await answers(stock);

      const args = ['projects', 'create', '--pg-version', String(version), '--database', 'made'];
      const created = await platform.cliJson<{ connection_uris: { connection_uri: string }[] }>(args);
      const uri = created.connection_uris[0]!.connection_uri;
      const made = await platform.connect(uri);
      await made.query('CREATE DATABASE by_sql');
      const bySql = await platform.connect(uri.replace(/made$/, 'by_sql'));
      for (const client of [made, bySql]) {
        await client.query(TABLE);
        assert.deepEqual(await answers(client), expected);
        await client.end();
      }
    });
  }

  test('a locale that the builtin provider would ignore causes a warning or a hint', async () => {
    const client = await platform.connect();
    const hints: unknown[] = [];
    client.on('notice', ({ hint }) => hints.push(hint));
    const create = (clauses: string) => client.query(`CREATE DATABASE ${clauses} TEMPLATE template0`);
    await create(`plain LC_COLLATE 'C.UTF-8'`);
    await create(`wanted LOCALE_PROVIDER libc LOCALE 'en_US.UTF-8'`);
    assert.deepEqual(hints.splice(0), []);
    await create(`ignored LC_COLLATE 'en_US.UTF-8'`);
    assert.match(hints.join(), /LOCALE_PROVIDER libc/);
    await assert.rejects(create(`rejected LOCALE 'en_US.UTF-8'`), { hint: /LOCALE_PROVIDER libc/ });
    await client.end();
  });
});

const LOCALES = '/usr/lib/locale';
const canHideLocales =
  process.geteuid?.() === 0 && existsSync(LOCALES) && spawnSync('unshare', ['-m', 'true']).status === 0;

test(
  'a missing C.UTF-8 locale is reported with what to install',
  slow(!canHideLocales && 'only root can hide the locales'),
  async () => {
    const directory = mkdtempSync(join(tmpdir(), 'strata-no-locales-'));
    const start = [join(import.meta.dirname, '../../../bin/strata'), 'start', '--data-dir', join(directory, 'data')];
    const ports = ['--pg-port', String(await freePort()), '--http-port', String(await freePort())];
    const hide = `mkdir "$0/none" && mount --bind "$0/none" ${LOCALES} && exec "$@"`;
    try {
      const { status, stderr } = spawnSync('unshare', ['-m', 'sh', '-c', hide, directory, ...start, ...ports], {
        encoding: 'utf8',
      });
      assert.equal(status, 1);
      assert.match(stderr, /this machine has no locale C.UTF-8, .*: install it \(Debian: libc-bin/);
    } finally {
      rmSync(directory, { recursive: true, force: true, maxRetries: 20 });
    }
  },
);

interface Imported {
  readonly project_id: string;
  readonly connection_uri: string;
  readonly not_restored: readonly { kind: string; name: string; message: string }[];
  readonly notes: readonly string[];
}

const LOCALE_SOURCES = '/usr/share/i18n/locales/de_DE';
const noLocaleSources = !existsSync(LOCALE_SOURCES) && `there is no ${LOCALE_SOURCES}: apt install locales`;

describe('an import from Postgres preserves the locale and encoding of text', { skip: noDebianPostgres }, () => {
  let platform: TestPlatform;
  let server: VanillaPostgres;
  /** Directory with an extra locale, which both the source server and the platform use. */
  let localeDir: string;

  const importFrom = (database: string, ...args: string[]) => {
    const from = `postgresql://postgres@/${database}?host=${encodeURIComponent(server.socketDir)}`;
    return platform.cliJson<Imported>(['import', '--from', from, ...args]);
  };
  const restoredAs = async (database: string, ...args: string[]): Promise<string[]> => {
    const { connection_uri: uri, not_restored: lost, notes, project_id: id } = await importFrom(database, ...args);
    assert.deepEqual([lost, notes.filter((note) => !note.startsWith('these roles'))], [[], []]);
    const client = await platform.connect(uri);
    const given = await answers(client);
    await client.end();
    const [endpoint] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list', '--project', id]);
    const admin = await platform.connectAdmin(endpoint.id, database);
    assert.deepEqual(await amcheck(admin), []);
    await admin.end();
    await platform.cli(['projects', 'delete', '--yes', id]);
    return given;
  };

  before(async () => {
    localeDir = mkdtempSync(join(tmpdir(), 'strata-locales-'));
    chmodSync(localeDir, 0o755);
    if (existsSync(LOCALE_SOURCES)) execFileSync('localedef', ['-i', 'de_DE', '-f', 'UTF-8', join(localeDir, 'de_DE')]);
    process.env['LOCPATH'] = localeDir;
    platform = await TestPlatform.start({ args: ['--pg-version', '17'] });
    server = new VanillaPostgres(15);
    await server.initdb(['--encoding=UTF8', '--locale=C.UTF-8']);
    await server.start({ fsync: 'off' });
  });
  after(async () => {
    delete process.env['LOCPATH'];
    await platform?.destroy();
    await server?.[Symbol.asyncDispose]();
    rmSync(localeDir, { recursive: true, force: true });
  });

  const locales = [
    { name: 'by_code', options: "LOCALE 'C.UTF-8'", extent: slow() },
    { name: 'icu', options: "LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'", extent: slow() },
    { name: 'german', options: "LOCALE 'de_DE'", extent: scaled(noLocaleSources) },
  ];
  for (const { name, options, extent } of locales) {
    test(`an import preserves the behaviour of text with ${options}`, extent, async () => {
      await (await server.connect()).query(`CREATE DATABASE ${name} TEMPLATE template0 ${options}`);
      const source = await server.connect(name);
      await source.query(TABLE);
      const expected = await answers(source);
      if (isSlowRun) assert.deepEqual(await restoredAs(name), expected);
      if (name !== 'icu') assert.deepEqual(await restoredAs(name, '--pg-version', '17'), expected, 'on Postgres 17');
    });
  }

  test('imported money values keep their amounts', slow(noLocaleSources), async () => {
    const admin = await server.connect();
    await admin.query('CREATE DATABASE prices');
    await admin.query("ALTER DATABASE prices SET lc_monetary = 'de_DE'");
    const source = await server.connect('prices');
    await source.query('CREATE TABLE t AS SELECT 1234.5::money AS price');
    const { connection_uri: uri } = await importFrom('prices');
    assert.equal(await platform.psql('SELECT price, price::numeric FROM t', uri), '1.234,50 €|1234.50');
  });

  test('an import preserves the encoding and bytes of text, or is rejected', async () => {
    const admin = await server.connect();
    for (const encoding of ['LATIN1', 'SQL_ASCII']) {
      const name = encoding.toLowerCase();
      await admin.query(`CREATE DATABASE ${name} TEMPLATE template0 ENCODING '${encoding}' LOCALE 'C'`);
      const source = await server.connect(name);
      await source.query(
        "SET client_encoding = SQL_ASCII; CREATE TABLE t (v text); INSERT INTO t VALUES (E'caf\\351')",
      );
      const { connection_uri: uri } = await importFrom(name);
      const question = "SELECT getdatabaseencoding() || length(v) || encode(v::bytea, 'hex') FROM t";
      assert.equal(await platform.psql(question, uri), `${encoding}4636166e9`);
    }
    const existing = ['--project', 'first', '--branch', 'main'];
    await assert.rejects(
      importFrom('sql_ascii', ...existing),
      /pg_dump failed: .*invalid byte sequence for encoding ..UTF8/s,
    );
    await admin.query('ALTER DATABASE latin1 SET search_path = public, other');
    const { notes } = await importFrom('latin1', ...existing, '--into-nonempty');
    assert.match(notes.join('\n'), /not applied to the existing database: .*search_path; set them with ALTER DATABASE/);
    assert.match(notes.join('\n'), /the database uses UTF8 with .*, but the source uses LATIN1 with C/);
    assert.equal(await platform.psql('SELECT v FROM t'), 'café');
  });
});
