import assert from 'node:assert/strict';
import { createHash, createHmac, pbkdf2Sync } from 'node:crypto';
import { mkdtempSync, readdirSync, rmSync, statSync, unlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';
import { openMetadata } from '../../test/open-metadata.ts';
import { rawSql } from '../../test/raw-sql.ts';
import { connectionUri } from './endpoints/connection-uri.ts';
import { quietSample, World } from '../../test/harness/fake-world.ts';
import { newBranchId, newEndpointId, newProjectId, newTimelineId } from './core/ids.ts';
import { decodeCursor, encodeCursor } from './core/pagination.ts';
import { scramVerifier } from '../postgres/auth/passwords.ts';
import { SecretBox } from './core/secrets.ts';
import { MIGRATIONS } from './metadata/migrations/schema.ts';
import { Settings } from './metadata/settings.ts';
import { Metadata, type MetadataChange } from './metadata/metadata.ts';
import { decideSuspend } from './endpoints/suspend.ts';
import { formatTimestampUs } from './core/timestamps.ts';

function temporaryDirectory() {
  const path = mkdtempSync(join(tmpdir(), 'strata-state-'));
  return { path, [Symbol.dispose]: () => rmSync(path, { recursive: true }) };
}

test("generated IDs have the formats that Neon's clients expect", () => {
  for (let count = 0; count < 1000; count++) {
    assert.match(newProjectId(), /^[a-z]+-[a-z]+-\d{8}$/);
    // Branch IDs must match this pattern, because Neon's CLI treats any other string as a branch name.
    assert.match(newBranchId(), /^br-[a-z0-9]+-[a-z0-9]+-[a-z0-9]+$/);
    assert.match(newEndpointId(), /^ep-[a-z]+-[a-z]+-\d{8}$/);
    assert.match(newTimelineId(), /^[0-9a-f]{32}$/);
  }
});

test('a SCRAM verifier has the stored key and server key that RFC 5802 specifies', async () => {
  const verifier = await scramVerifier('correct horse', Buffer.from('0123456789abcdef'));
  const match = /^SCRAM-SHA-256\$(\d+):([^$]+)\$([^:]+):(.+)$/.exec(verifier)!;
  const salted = pbkdf2Sync('correct horse', Buffer.from(match[2]!, 'base64'), Number(match[1]), 32, 'sha256');
  const clientKey = createHmac('sha256', salted).update('Client Key').digest();
  assert.equal(createHash('sha256').update(clientKey).digest('base64'), match[3]);
  assert.equal(createHmac('sha256', salted).update('Server Key').digest('base64'), match[4]);
});

test('an encrypted secret can be decrypted only with the same key and authenticated data', () => {
  using directory = temporaryDirectory();
  const path = join(directory.path, 'key');
  const box = SecretBox.fromFile(path);
  assert.equal(statSync(path).mode & 0o777, 0o600);
  const sealed = box.seal('pässword', 'role a');
  assert.equal(SecretBox.fromFile(path).open(sealed, 'role a'), 'pässword');
  assert.throws(() => box.open(sealed, 'role b'), /role b/);
  for (let index = 0; index < sealed.length; index++) {
    const damaged = Buffer.from(sealed);
    damaged[index]! ^= 1;
    assert.throws(() => box.open(damaged, 'role a'), `byte ${index}`);
  }
  unlinkSync(path);
  assert.throws(() => SecretBox.fromFile(path).open(sealed, 'role a'));
});

test('a metadata file from a newer version is rejected, and the error names both versions', () => {
  using directory = temporaryDirectory();
  const path = join(directory.path, 'state');
  Metadata.open(path).close();
  const database = new DatabaseSync(path);
  database.exec('PRAGMA user_version = 99');
  database.close();
  assert.throws(() => Metadata.open(path), /schema version 99.*up to \d+:/);
});

test('a metadata file is copied before a migration, once per version', () => {
  using directory = temporaryDirectory();
  const path = join(directory.path, 'state');
  const earlier = new DatabaseSync(path);
  const version = MIGRATIONS.length - 1;
  for (const migration of MIGRATIONS.slice(0, version)) earlier.exec(migration);
  earlier.exec(`PRAGMA user_version = ${version}; INSERT INTO settings VALUES ('kept', 'yes')`);
  earlier.close();
  for (let start = 0; start < 2; start++) Metadata.open(path).close();
  assert.deepEqual(readdirSync(directory.path).toSorted(), ['state', `state.version-${version}`]);
  const copy = new DatabaseSync(`${path}.version-${version}`);
  assert.deepEqual({ ...copy.prepare("SELECT value FROM settings WHERE name = 'kept'").get() }, { value: 'yes' });
  assert.deepEqual({ ...copy.prepare('PRAGMA user_version').get() }, { user_version: version });
  copy.close();
  assert.equal(statSync(`${path}.version-${version}`).mode & 0o777, 0o600);
});

test('the metadata file has mode 0600, uses WAL mode and is fsynced at each commit', () => {
  using directory = temporaryDirectory();
  const path = join(directory.path, 'state');
  const metadata = Metadata.open(path);
  assert.equal(statSync(path).mode & 0o777, 0o600);
  assert.deepEqual({ ...metadata.get(rawSql<object>('PRAGMA journal_mode')) }, { journal_mode: 'wal' });
  assert.deepEqual({ ...metadata.get(rawSql<object>('PRAGMA synchronous')) }, { synchronous: 2 });
  metadata.close();
});

test('a transaction that throws is rolled back, including its nested transactions', () => {
  using directory = temporaryDirectory();
  const metadata = openMetadata(join(directory.path, 'state'));
  const unused = { last_used_at: null, last_used_from_addr: '' };
  const terms = {
    user_id: null,
    expires_at: null,
    sandbox_branch_id: null,
    max_branches: null,
    branch_ttl_seconds: null,
    wal_timeline_id: null,
    parent_key_id: null,
  };
  const key = { name: 'k', hash: 'h', created_at: 1, ...unused, ...terms, scope: 'all', project_id: null } as const;
  assert.throws(() =>
    metadata.transaction(() => {
      metadata.transaction(() => metadata.insert('api_keys', key));
      throw new Error('after');
    }),
  );
  assert.deepEqual(metadata.all(rawSql('SELECT * FROM api_keys')), []);
  metadata.transaction(() => metadata.insert('api_keys', key));
  assert.equal(metadata.all(rawSql('SELECT * FROM api_keys')).length, 1);
  metadata.close();
});

test('metadata watchers are notified after a commit, and only if rows changed', () => {
  using directory = temporaryDirectory();
  const metadata = openMetadata(join(directory.path, 'state'));
  let toldCount = 0;
  let changes: readonly MetadataChange[] = [];
  const stop = metadata.watch((told) => {
    toldCount++;
    changes = told;
  });
  const settings = new Settings(metadata);
  const change = (value: string) => settings.set('object-store-url', value);
  metadata.transaction(() => {
    change('a');
    change('b');
    assert.equal(toldCount, 0);
  });
  assert.equal(toldCount, 1);
  change('c');
  assert.equal(toldCount, 2);
  assert.deepEqual(changes, [{ table: 'settings', id: undefined }]);
  metadata.transaction(() => {
    const project = {
      id: 'a',
      tenant_id: 'b',
      name: 'c',
      pg_version: 17,
      pg_build: null,
      settings: '{}',
      store_passwords: 1,
    };
    const times = { created_at: 1, updated_at: 1, deleted_at: null, recoverable_until: null };
    const numbers = {
      history_retention_seconds: 1,
      is_incomplete: 0,
      ids_taken: 0,
      restricted_branching: 'maintainers',
      strict_restriction: 1,
    } as const;
    metadata.insert('projects', { ...project, ...times, ...numbers, default_endpoint_settings: '{}' });
    metadata.update('projects', 'a', { name: 'd' });
    metadata.run(rawSql('DELETE FROM projects'));
  });
  const [table, id] = ['projects', 'a'];
  assert.deepEqual(changes, [
    { table, id },
    { table, id },
    { table, id: undefined },
  ]);
  assert.equal(toldCount, 3);
  metadata.transaction(() => metadata.run(rawSql("DELETE FROM settings WHERE name = 'nobody'")));
  assert.throws(() =>
    metadata.transaction(() => {
      change('d');
      throw new Error('no');
    }),
  );
  stop();
  change('e');
  assert.equal(toldCount, 3);
  metadata.close();
});

test('a transaction on a full disk fails and rolls back, and the next one succeeds', () => {
  using directory = temporaryDirectory();
  const metadata = Metadata.open(join(directory.path, 'state'));
  const { page_count: pages } = metadata.get(rawSql<{ page_count: number }>('PRAGMA page_count'))!;
  metadata.get(rawSql(`PRAGMA max_page_count = ${pages}`));
  const insert = (name: string, length: number): void =>
    void metadata.run(rawSql('INSERT INTO settings (name, value) VALUES (?, ?)', name, 'x'.repeat(length)));
  const fill = (): void => {
    insert('small', 1);
    insert('large', 1_000_000);
  };
  assert.throws(() => metadata.transaction(fill), /full/);
  metadata.transaction(() => insert('other', 1));
  assert.deepEqual(
    metadata.all(rawSql<{ name: string }>('SELECT name FROM settings')).map(({ name }) => name),
    ['other'],
  );
  metadata.close();
});

test('timestamps are formatted with microsecond precision', () => {
  assert.equal(formatTimestampUs(1_000_002), '1970-01-01T00:00:01.000002Z');
  assert.equal(formatTimestampUs(1_500_000), '1970-01-01T00:00:01.500Z');
});

test('a pagination cursor survives a round trip, and an invalid cursor is rejected', () => {
  assert.deepEqual(decodeCursor(encodeCursor([12, 'é/+'])), [12, 'é/+']);
  for (const wrong of ['', 'x', encodeCursor([]).slice(1), Buffer.from('{"a":1}').toString('base64url')]) {
    assert.throws(() => decodeCursor(wrong), { code: 'bad-request' }, wrong);
  }
});

test('connection strings escape characters that are special in URLs or shells', () => {
  const parts = {
    host: '::1',
    port: 1,
    user: 'a b',
    password: 'p@:/?#',
    database: "d/b (it's)!*",
    endpointName: 'ep-a-b-1',
  };
  const url = new URL(connectionUri(parts));
  assert.equal(url.host, '[::1]:1');
  assert.equal(decodeURIComponent(url.username), parts.user);
  assert.equal(decodeURIComponent(url.password), parts.password);
  assert.equal(decodeURIComponent(url.pathname), `/${parts.database}`);
  assert.equal(url.searchParams.get('sslmode'), 'require');
  assert.equal(url.searchParams.get('options'), 'endpoint=ep-a-b-1');
  assert.match(connectionUri({ ...parts, endpointName: undefined }), /^[\w:/@%.[\]-]+$/);
});

test('without per-endpoint addresses, connection strings identify the endpoint by ID', async () => {
  await using world = new World({ hasEndpointAddresses: false });
  const { endpoint } = await world.control.projects.create({});
  const uri = await world.control.defaultConnectionUri();
  assert(uri.endsWith(`@127.0.0.1:55432/stratadb?options=endpoint%3D${endpoint.id}&sslmode=require`), uri);
});

test('an endpoint is suspended only after its whole timeout has passed without activity', () => {
  const base = { nowMs: 1_000_000, lastActiveMs: 700_000, timeoutSeconds: 300, sample: quietSample };
  const kind = (change: Partial<typeof base> & { sample?: typeof quietSample | undefined }) =>
    decideSuspend({ ...base, ...change }).kind;
  assert.equal(kind({}), 'suspend');
  assert.equal(kind({ nowMs: 999_999 }), 'stay');
  assert.equal(kind({ timeoutSeconds: -1 }), 'stay');
  assert.equal(kind({ sample: undefined }), 'stay');
  assert.equal(kind({ timeoutSeconds: 0, sample: undefined }), 'stay');
  assert.equal(kind({ sample: { ...quietSample, subscriptionNames: ['news'] } }), 'stay');
  for (const busy of ['clientCount', 'autovacuumWorkerCount'] as const) {
    assert.equal(kind({ sample: { ...quietSample, [busy]: 1 } }), 'stay', busy);
  }
  assert.equal(kind({ sample: { ...quietSample, hasUnstorableRows: true } }), 'stay');
  const vacuuming = decideSuspend({ ...base, sample: { ...quietSample, autovacuumWorkerCount: 1 } });
  assert.equal(vacuuming.lastActiveMs, base.lastActiveMs, 'autovacuum does not restart the timeout');
  const recent = decideSuspend({ ...base, sample: { ...quietSample, lastVisitMs: 700_001 } });
  assert.deepEqual(recent, { kind: 'stay', lastActiveMs: 700_001 });
  const ahead = decideSuspend({ ...base, sample: { ...quietSample, lastVisitMs: 9e15 } });
  assert.deepEqual(ahead, { kind: 'stay', lastActiveMs: base.nowMs });
});

test('a pooled connection string uses the pooled port, or else the -pooler endpoint name', async () => {
  for (const [config, host, place] of [
    [{}, undefined, /@127\.16\.0\.1:55433\/stratadb$/],
    [
      { pooledPort: undefined },
      undefined,
      /@127\.0\.0\.1:55432\/stratadb\?options=endpoint%3Dep-[a-z0-9-]+-pooler&sslmode=require$/,
    ],
    [
      {},
      'db.example.com',
      /@db\.example\.com:55432\/stratadb\?options=endpoint%3Dep-[a-z0-9-]+-pooler&sslmode=require$/,
    ],
  ] as const) {
    await using world = new World(config);
    const { endpoint } = await world.control.projects.create({});
    const uri = world.control.connectionUri(endpoint!, 'stratadb_owner', 'stratadb', { host, isPooled: true });
    assert.match(uri, place);
  }
});
