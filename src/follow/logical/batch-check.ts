/** Decides whether commits can be applied as a batch of rows, or need a synchronization. */
import type { Lsn } from '../../postgres/lsn.ts';
import { UnstreamedChanges } from './copy/unstreamed-changes.ts';
import type { Parts } from './parts.ts';

/**
 * Returns what else has changed with the commits before `lsn`: definitions, or data that the stream lacks. `xids` are
 * those of the commits that may not be visible yet. This also applies the source's settings.
 */
export async function checkBatch(
  parts: Parts,
  lsn: Lsn,
  xids: readonly number[] = [],
): Promise<'definitions' | 'data' | undefined> {
  const { probe, state, privileges, indexBuilds, settings, configuration } = parts;
  if ((await probe.fingerprint(xids)) !== state.summary.fingerprint) return 'definitions';
  if ((await privileges.haveChanged('roles')) || (await indexBuilds.haveChanged())) return 'definitions';
  await settings.follow();
  if (await configuration.hasChanged()) return 'data';
  return (await new UnstreamedChanges(parts).occurBefore(lsn)) ? 'data' : undefined;
}
