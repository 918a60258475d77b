/** Tests the copying of database properties on stock servers. Each server is both the source and the target. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Client } from 'pg';
import { scaled } from '../../test/extent.ts';
import { testsVersion, VanillaPostgres } from '../../test/harness/vanilla.ts';
import {
  type DatabaseForm,
  type DatabaseProperties,
  differentStatements,
  execute,
  propertiesOf,
} from './database-properties.ts';
import { createDatabaseSql, recreateLike, textDifferences } from './database-locale.ts';

const UTF8_C = { encoding: 'UTF8', collate: 'C', ctype: 'C.UTF-8' } as const;
const FORMS: readonly (DatabaseForm & { readonly since?: number })[] = [
  { encoding: 'UTF8', provider: 'libc', collate: 'C.UTF-8', ctype: 'C.UTF-8' },
  { encoding: 'LATIN1', provider: 'libc', collate: 'C', ctype: 'C' },
  { encoding: 'SQL_ASCII', provider: 'libc', collate: 'C', ctype: 'C' },
  { encoding: 'EUC_JP', provider: 'libc', collate: 'C', ctype: 'C' },
  { ...UTF8_C, provider: 'icu', locale: 'de-DE' },
  { ...UTF8_C, provider: 'icu', locale: 'de-DE', icuRules: '&z < a', since: 16 },
  { ...UTF8_C, provider: 'builtin', locale: 'C.UTF-8', since: 17 },
  { ...UTF8_C, provider: 'builtin', locale: 'PG_UNICODE_FAST', since: 18 },
];

for (const version of [15, 16, 17, 18, 19]) {
  if (!testsVersion(version, 18)) continue;
  test(`a database's encoding and locale are reproduced on Postgres ${version}`, scaled(), async () => {
    await using server = new VanillaPostgres(version);
    await server.initdb(['--encoding=UTF8', '--locale=C']);
    await server.start({ fsync: 'off' });
    const admin = await server.connect();
    const database = { name: 'like "it', connect: connector(server) };
    for (const { since = 15, ...form } of FORMS) {
      if (since > version) continue;
      await admin.query(createDatabaseSql('source', form));
      await admin.query('CREATE DATABASE "like ""it"');
      const source = await database.connect('source', propertiesOf);
      const made = await recreateLike(source, database);
      const { encoding, provider, collate, ctype, locale, icuRules } = made;
      assert.deepEqual(JSON.parse(JSON.stringify({ encoding, provider, collate, ctype, locale, icuRules })), form);
      assert.deepEqual(textDifferences(source, made), []);
      await admin.query('DROP DATABASE source');
      await admin.query('DROP DATABASE "like ""it"');
    }
  });
}

test('a missing locale is replaced by the closest one, and any differences are reported', async () => {
  await using server = new VanillaPostgres(15);
  await server.initdb(['--encoding=UTF8', '--locale=C']);
  await server.start({ fsync: 'off' });
  const admin = await server.connect();
  const database = { name: 'made', connect: connector(server) };
  await admin.query(createDatabaseSql('by_code', { ...UTF8_C, provider: 'libc' }));
  await admin.query(createDatabaseSql('by_language', { ...UTF8_C, provider: 'icu', locale: 'sv-SE' }));
  await admin.query('CREATE DATABASE made');
  const pretended = { provider: 'libc', collate: 'tlh_AQ.UTF-8', ctype: 'tlh_AQ.UTF-8' } as const;
  const { locale: _, ...byLanguage } = await database.connect('by_language', propertiesOf);
  const cases: readonly (readonly [source: DatabaseProperties, provider: string, notes: readonly RegExp[]])[] = [
    // Simulate a source database on musl libc, which sorts by code point in every locale.
    [
      { ...(await database.connect('by_code', propertiesOf)), ...pretended },
      'libc',
      [/sort order and case folding are the same$/],
    ],
    [
      { ...byLanguage, ...pretended },
      'icu',
      [
        /uses UTF8 with icu tlh-AQ .*install the locale tlh_AQ.UTF-8 on this machine/,
        /sort order differs \("ã" sorts before "å" in the source/,
      ],
    ],
  ];
  for (const [source, provider, expected] of cases) {
    const made = await recreateLike(source, database);
    assert.equal(made.provider, provider);
    const notes = textDifferences(source, made);
    assert.equal(notes.length, expected.length, notes.join('\n'));
    for (const [i, note] of notes.entries()) assert.match(note, expected[i]!);
  }
});

test("a database's settings are copied, and an error never reveals a setting's value", async () => {
  await using server = new VanillaPostgres(17);
  await server.initdb(['--encoding=UTF8', '--locale=C']);
  await server.start({ fsync: 'off' });
  const admin = await server.connect();
  const connect = connector(server);
  await admin.query('CREATE ROLE owner LOGIN; CREATE ROLE "a ""role"; CREATE ROLE gone');

  const source = `DATABASE "it's ""one"""`;
  await admin.query(`CREATE ${source}`);
  for (const sql of [
    `ALTER ${source} SET search_path = "$user", public, "Odd ""one, two"`,
    `ALTER ${source} SET app.secret = 'hush'`,
    `ALTER ${source} SET log_statement = 'all'`,
    `ALTER ${source} SET datestyle = 'german, dmy'`,
    `ALTER ROLE "a ""role" IN ${source} SET work_mem = '5MB'`,
    `COMMENT ON ${source} IS 'Straße''s "shop" \\ back'`,
    `REVOKE CONNECT ON ${source} FROM PUBLIC`,
    `GRANT CREATE, CONNECT ON ${source} TO "a ""role" WITH GRANT OPTION`,
    `GRANT CONNECT ON ${source} TO gone`,
    `ALTER ${source} CONNECTION LIMIT 7`,
  ]) {
    await admin.query(sql);
  }
  const there = await connect('it\'s "one"', propertiesOf);
  await admin.query('CREATE DATABASE "an other" OWNER owner');
  const here = await connect('an other', propertiesOf);
  await admin.query(`REVOKE CONNECT ON ${source} FROM gone; DROP ROLE gone`);
  const owner = await server.connect('postgres', 'owner');
  const refused = await execute(owner, differentStatements(there, here, 'an other'));
  assert.deepEqual(refused.map(({ kind, name, message }) => `${kind} ${name}: ${message}`).sort(), [
    'ACL DATABASE an other: role "gone" does not exist',
    'SETTING app.secret: permission denied to set parameter "app.secret"',
    'SETTING log_statement: permission denied to set parameter "log_statement"',
    'SETTING work_mem of role a "role: permission denied to alter role',
  ]);
  const made = await connect('an other', propertiesOf);
  assert.deepEqual(made.comment, `Straße's "shop" \\ back`);
  assert.deepEqual(
    differentStatements(there, made, 'an other').map(({ kind, name }) => `${kind} ${name}`),
    refused.map(({ kind, name }) => `${kind} ${name}`),
  );
});

function connector(server: VanillaPostgres) {
  return async <T>(database: string, use: (client: Client) => Promise<T>): Promise<T> => {
    const client = await server.connect(database);
    try {
      return await use(client);
    } finally {
      await client.end();
    }
  };
}
