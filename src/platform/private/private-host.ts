/** What a broker does only on a private platform. No API route creates a superuser: this code uses the platform's own password. */
import { join } from 'node:path';
import { escapeIdentifier, escapeLiteral } from 'pg';
import { connectAdmin, NO_PASSWORD, OWNER_RIGHTS } from '../../compute/admin/admin.ts';
import type { BrokerHost, Database } from '../../library/broker/session.ts';
import { ExplicitClient } from '../../postgres/explicit-client.ts';
import { readSecrets, runDirectoryOf } from '../host/platform-directory.ts';

/** A diff reads rows as an owner that is not a superuser (merge/core/users-rights.ts). */
const DIFF_ROLE = 'strata_diff';
/** Planning it opens the catalogs that most queries need. */
const WARMING_QUERY = 'SELECT count(*) FROM pg_catalog.pg_description WHERE objoid = 0 AND objsubid = 1';

export function privateHost(dataDir: string, pgBinDir: string | undefined): BrokerHost {
  const options = ['--data-dir', dataDir, ...(pgBinDir === undefined ? [] : ['--pg-bin-dir', pgBinDir])];
  const command = `npx strata test-platform ${options.map(shellWord).join(' ')}`;
  return {
    warm,
    async prepare(database) {
      await warm(database);
      const socketDir = join(runDirectoryOf(dataDir), database.endpointId);
      const admin = await connectAdmin({ socketDir, password: readSecrets(dataDir).adminPassword });
      const statements = [
        `ALTER ROLE ${escapeIdentifier(new URL(database.url).username)} SUPERUSER`,
        `CREATE ROLE ${DIFF_ROLE} ${OWNER_RIGHTS} PASSWORD ${escapeLiteral(NO_PASSWORD)}`,
      ];
      await admin.query(statements.join('; ')).finally(() => admin.end());
    },
    describeKept: ({ url }) => `  ${url}\nTo connect after the tests have ended, first run:\n  ${command}`,
  };
}

/** The first session of a compute loads the catalogs, so later ones start faster. */
async function warm({ url }: Database): Promise<void> {
  const client = new ExplicitClient({ connectionString: url.replace('sslmode=require', 'sslmode=disable') });
  client.on('error', () => {});
  await client.connect();
  await client.query(WARMING_QUERY).finally(() => client.end());
}

function shellWord(text: string): string {
  return /^[\w./@-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`;
}
