/** Removes the lost hosts from the recovered metadata, and tells the operator what the new host lacks. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { PackageName } from '../compute/packages/catalog.ts';
import { packagePath } from '../compute/packages/directories.ts';
import { IS_LIVE_ENDPOINT } from '../control/metadata/conditions.ts';
import {
  disableSubscriptions,
  forgetCluster,
  renewSafekeepers,
  skipEndpointAddresses,
} from '../control/metadata/metadata-copy.ts';
import { db } from '../control/metadata/query.ts';
import type { Software } from '../orchestration/upload/host-state.ts';
import { describe, type ReconcileContext } from './reconcile/context.ts';

export function moveToNewHost({ metadata, warn }: ReconcileContext): void {
  const subscribers = db.selectFrom('endpoints').selectAll().where('subscriptions', '<>', '[]').where(IS_LIVE_ENDPOINT);
  for (const { branch_id: branchId, subscriptions } of metadata.all(subscribers)) {
    const names = (JSON.parse(subscriptions) as string[]).join(', ');
    warn(
      `the subscriptions of ${describe(metadata, metadata.byId('branches', branchId)!)} (${names}) are disabled, ` +
        'because a publisher does not send lost changes again: compare or copy the tables before you enable them',
    );
  }
  metadata.transaction(() => {
    disableSubscriptions(metadata);
    forgetCluster(metadata);
    renewSafekeepers(metadata);
    skipEndpointAddresses(metadata);
  });
}

export function softwareWarnings(
  { extensions, pgBinDir, allowedExtensions = [] }: Software,
  directory: string,
): string[] {
  const [cert, key] = ['cert', 'key'].map((name) => join(directory, 'tls', `provided-${name}.pem`));
  const options = [
    ...(pgBinDir === undefined ? [] : [`--pg-bin-dir ${pgBinDir}`]),
    ...(allowedExtensions.length === 0 ? [] : [`--allow-extensions ${allowedExtensions.join(',')}`]),
    ...(existsSync(cert!) ? [`--tls-cert ${cert} --tls-key ${key}`] : []),
  ];
  const missing = extensions.filter(({ name, pgVersion }) => !existsSync(packagePath(name as PackageName, pgVersion)));
  return [
    ...missing.map(
      ({ name, pgVersion }) =>
        `this host lacks ${name}: run "strata extensions install ${name} --pg-version ${pgVersion}"`,
    ),
    ...(options.length === 0 ? [] : [`the platform needs these options at its start: ${options.join(' ')}`]),
  ];
}
