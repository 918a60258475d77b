/**
 * Disables the logical replication subscriptions of a copied Postgres cluster: a new branch, an import or an export.
 * The original keeps running them, and two subscribers of one slot would take changes from each other. They are
 * disabled in single-user mode, before any worker can start. This happens only once, so a subscription that a user
 * re-enables stays enabled. Slot names are preserved, so that a user can deliberately make the copy the subscriber.
 */
import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import type { StartBasebackup } from '../../api/basebackup.ts';
import { StrataError } from '../../base/errors.ts';
import { decodeFilenodeMap } from '../../postgres/catalog/catalog-files.ts';
import { GLOBAL_TABLESPACE } from '../../postgres/relation.ts';
import { runSingleUser, type SingleUserOptions, type SingleUserOutput } from '../process/single-user.ts';

/** Disables all subscriptions from a single-user session in any database. `disabledIn` parses the output. */
export const DISABLE_SUBSCRIPTIONS =
  'UPDATE pg_subscription SET subenabled = false WHERE subenabled RETURNING subname::text AS disabled_subscription';

export function disabledIn({ values }: SingleUserOutput): readonly string[] {
  return values.filter(([name]) => name === 'disabled_subscription').map(([, subscription]) => subscription);
}

/**
 * Disables all subscriptions, and returns the names of those that were enabled. The cluster must not be running, and is
 * left cleanly shut down.
 */
export async function disableSubscriptions(options: Omit<SingleUserOptions, 'database'>): Promise<readonly string[]> {
  const check = `SELECT 'yes' AS done WHERE NOT EXISTS (SELECT FROM pg_subscription WHERE subenabled)`;
  const output = await runSingleUser({ ...options, database: 'template1' }, [DISABLE_SUBSCRIPTIONS, check]);
  if (!output.values.some(([name]) => name === 'done')) {
    throw new StrataError('internal', `could not disable subscriptions: ${output.complaints.join('; ')}`);
  }
  return disabledIn(output);
}

const SUBSCRIPTION_CATALOG_OID = 6100;
const MAP_PATH = 'global/pg_filenode.map';

/**
 * Returns whether pg_subscription has any pages. Most clusters never had a subscription, and can skip the single-user
 * session.
 */
export function mayHaveSubscriptions({ files, relations }: Pick<StartBasebackup, 'files' | 'relations'>): boolean {
  const file = catalogFile(files.find(({ path }) => path === MAP_PATH)?.bytes);
  let hasPages = false;
  relations.forEach(({ spc, rel, fork, blocks }) => {
    hasPages ||= spc === GLOBAL_TABLESPACE && rel === file && fork === 0 && blocks > 0;
  });
  return file === undefined || hasPages;
}

/**
 * Returns false if the pg_subscription catalog in `dataDir` is an empty file, which proves that the cluster has no
 * subscriptions.
 */
export function mayHaveSubscriptionsIn(dataDir: string): boolean {
  const file = catalogFile(readFileSync(join(dataDir, MAP_PATH)));
  return file === undefined || statSync(join(dataDir, 'global', String(file)), { throwIfNoEntry: false })?.size !== 0;
}

function catalogFile(map: Buffer | undefined): number | undefined {
  return map && decodeFilenodeMap(map).get(SUBSCRIPTION_CATALOG_OID);
}
