/**
 * Implements the operations that the broker of test databases needs from a private test platform. They log in to
 * Postgres with the platform's own superuser password, because no API route creates a superuser.
 */
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, escapeIdentifier, escapeLiteral } from 'pg';
import { StrataError } from '../../base/errors.ts';
import { quoteForShell } from '../../base/format.ts';
import { within } from '../../base/time-limit.ts';
import { endpointAdminPassword } from '../../compute/admin-password.ts';
import { connectAdmin, NO_PASSWORD, OWNER_ROLE_OPTIONS } from '../../compute/admin/admin.ts';
import type { EndpointRow } from '../../control/metadata/metadata.ts';
import type { BrokerHost, Database } from '../../library/broker/session.ts';
import { ExplicitClient } from '../../postgres/explicit-client.ts';
import { readSecrets, runDirectoryOf } from '../../orchestration/host/platform-directory.ts';
import type { Platform } from '../platform.ts';

/**
 * The Postgres role that reads table rows for a diff. It must have the privileges of a project owner, and must not be a
 * superuser (merge/core/user-privileges.ts).
 */
const DIFF_ROLE = 'strata_diff';
/** The query that warms up a compute. Planning it loads the catalogs that most queries need. */
const WARMING_QUERY = 'SELECT count(*) FROM pg_catalog.pg_description WHERE objoid = 0 AND objsubid = 1';
const OPEN_CONNECTIONS = `SELECT state FROM pg_catalog.pg_stat_activity
  WHERE backend_type = 'client backend' AND usename <> session_user ORDER BY state = 'idle'`;
/** How long to wait for backends to exit, which happens some time after their clients disconnect. */
const DISCONNECT_WAIT_MS = 3_000;
const DISCONNECT_POLL_MS = 20;
const FLUSH_WAIT_MS = 3_000;

export function privateHost(platform: Platform, dataDir: string, pgBinDir: string | undefined): BrokerHost {
  const options = ['--data-dir', dataDir, ...(pgBinDir === undefined ? [] : ['--pg-bin-dir', pgBinDir])];
  const command = `npx --no -- strata test-platform ${options.map(quoteForShell).join(' ')}`;
  const connect = ({ endpointId }: Database): Promise<Client> =>
    connectAdmin({
      socketDir: join(runDirectoryOf(dataDir), endpointId),
      password: endpointAdminPassword(readSecrets(dataDir).adminPassword, endpointId),
    });
  return {
    wake: ({ endpointId }) => platform.wake(endpointId),
    warm,
    async prepare(database, superuser) {
      await warm(database);
      if (!superuser) return;
      const admin = await connect(database);
      const statements = [
        `ALTER ROLE ${escapeIdentifier(new URL(database.url).username)} SUPERUSER`,
        `CREATE ROLE ${DIFF_ROLE} ${OWNER_ROLE_OPTIONS} PASSWORD ${escapeLiteral(NO_PASSWORD)}`,
      ];
      await admin.query(statements.join('; ')).finally(() => admin.end());
    },
    async verify(database) {
      // Check that the user's setup function left no connection open. If connecting fails, skip the check, because a
      // suspended compute has no open connections.
      const admin = await connect(database).catch(() => undefined);
      if (admin !== undefined) await assertDisconnected(admin).finally(() => admin.end());
      // The template's setup may have invalidated Postgres' relation cache file. Rebuild it, so that every test
      // database starts with that file.
      await warm(database).catch(() => {});
    },
    recyclerOf({ id }) {
      const recycler = platform.recyclerOf(id);
      return (database) => recycler.recycle()?.then((endpoint) => endpoint && withEndpoint(database, endpoint));
    },
    // Ignore a failure: the compute has stopped or is slow, and its WAL reaches the safekeeper anyway.
    flush: ({ endpointId }) => within(FLUSH_WAIT_MS, platform.sendWal(endpointId)).catch(() => {}),
    describeKept: ({ url }) => `  ${url}\nTo connect after the tests have ended, first run:\n  ${command}`,
  };
}

/** Returns the test database with its URL changed to a new endpoint. A URL names its endpoint by ID or by address. */
function withEndpoint(database: Database, { id, address }: EndpointRow): Database | undefined {
  const { url, endpointId } = database;
  if (url.includes(endpointId)) return { ...database, endpointId: id, url: url.replace(endpointId, id) };
  if (address === null) return undefined;
  return { ...database, endpointId: id, url: Object.assign(new URL(url), { hostname: address }).href };
}

/** Warms a compute with one query. The first session loads the catalogs, so later sessions start faster. */
async function warm({ url }: Database): Promise<void> {
  const client = new ExplicitClient({ connectionString: url.replace('sslmode=require', 'sslmode=disable') });
  client.on('error', () => {});
  await client.connect();
  await client.query(WARMING_QUERY).finally(() => client.end());
}

/**
 * Throws if the user's setup function for a test template left a connection open. That can mean a missing `await` or
 * `COMMIT`, and the template would be incomplete in every later run.
 */
async function assertDisconnected(admin: Client): Promise<void> {
  const deadlineMs = performance.now() + DISCONNECT_WAIT_MS;
  for (;;) {
    const [open] = (await admin.query<{ state: string | null }>(OPEN_CONNECTIONS)).rows;
    if (open === undefined) return;
    if (performance.now() > deadlineMs) {
      const next = 'await and commit all of its work, and close its clients and pools';
      throw new StrataError('conflict', `the setup left a connection open (${open.state ?? 'starting'}): ${next}`);
    }
    await sleep(DISCONNECT_POLL_MS);
  }
}
