/** Checks all data that the earlier test files have left, and that it survives `helm uninstall`. */
import assert from 'node:assert/strict';
import { hash } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { ConnectionUri } from '../../src/api/v2/endpoints.ts';
import { AMCHECK, CheckedLoad } from './checked-load.ts';
import { eventually } from './commands.ts';
import { sql, useProductionRelease } from './release.ts';

const TABLES = `SELECT quote_ident(relname) FROM pg_class
  WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' ORDER BY 1`;

const release = useProductionRelease();

/** Returns a digest of each table, one per line. The query also works on a sharded branch. */
async function digestsOf(uri: string): Promise<string> {
  const lines: string[] = [];
  for (const table of (await sql(uri, TABLES)).match(/.+/g) ?? []) {
    const query = `SET strata.scatter = on; SELECT * FROM ${table}`;
    const rows = (await sql(uri, query, { types: { getTypeParser: () => String } })).split('\n');
    lines.push(`${table} ${rows.length} ${hash('sha256', rows.sort().join('\n'))}`);
  }
  return lines.join('\n');
}

/** Runs amcheck in the default branch of each project. Resolves to the digests of the tables, by connection string. */
async function checkProjects(projectIds: readonly string[]): Promise<Map<string, string>> {
  const digests = new Map<string, string>();
  for (const projectId of projectIds) {
    const path = `/projects/${projectId}/connection_uri?database_name=stratadb&role_name=stratadb_owner`;
    const { uri } = await release.api<ConnectionUri>('GET', path);
    assert.equal(await sql(uri, AMCHECK), '0', projectId);
    digests.set(uri, await digestsOf(uri));
    await release.suspend({ projectId, endpointId: new URL(uri).hostname.replace(/(-pooler)?\..*/, '') });
  }
  return digests;
}

test('helm uninstall leaves no pod, and a new installation has all data', async (context) => {
  const projectIds = await release.projectIds();
  const digests = await checkProjects(projectIds);
  const load = await CheckedLoad.start(release, 'reinstall');
  context.after(() => load.stop());
  await release.podOf(load.database);
  const values = join(tmpdir(), `strata-values-${process.pid}.yaml`);
  writeFileSync(values, await release.helm('get', 'values', 'strata', '--output', 'yaml'));

  await release.helm('uninstall', 'strata');
  await eventually('no pod is left', async () => (await release.pods()).length === 0);

  await release.install('--values', values);
  // The following checks still use the API key and root certificate of the previous installation, so both must have
  // survived the reinstall.
  await release.settle();
  await load.check('after the new installation');
  assert.deepEqual(await checkProjects(projectIds), digests);
});

test('scrub and doctor find no problem', async () => {
  console.log((await release.cli('scrub')).split('\n').at(-1));
  await release.settle();
  assert.match(await release.cli('doctor'), /^(confinement level .*\n)?copies [^]*\nno problems found(\nnote: .*)*$/);
});
