/** Marks the slots of followed sources as taken over, before the previous platform can return and read them. */
import { join } from 'node:path';
import { toStrataError } from '../base/errors.ts';
import { within } from '../base/time-limit.ts';
import { PASSWORD_KEY_FILE_NAME, SecretBox } from '../control/core/secrets.ts';
import { FollowRecords } from '../control/follow/follow-records.ts';
import { loadSourceCode } from '../control/follow/source-code.ts';
import type { FollowRow, Metadata } from '../control/metadata/metadata.ts';
import { Settings } from '../control/metadata/settings.ts';

const TIMEOUT_MS = 5_000;

/** Returns a warning for each slot that could not be marked. A drill must not call this. */
export async function takeOverSlots(metadata: Metadata, dataDirectory: string, ownerEpoch: number): Promise<string[]> {
  const secrets = SecretBox.fromFile(join(dataDirectory, PASSWORD_KEY_FILE_NAME));
  const records = new FollowRecords({ metadata, secrets, now: Date.now });
  const follows = records.all().filter((row) => row.stopped_at === null);
  new Settings(metadata).set('inherited-slots', follows.map(({ id }) => id).join(','));
  const mark = async (row: FollowRow): Promise<string[]> => {
    const { withSource, markOwner } = await loadSourceCode();
    try {
      const source = { ...records.sourceOf(row), connect_timeout: String(TIMEOUT_MS / 1000) };
      await withSource(source, (client) => within(TIMEOUT_MS, markOwner(client, row.id, ownerEpoch)));
      return [];
    } catch (error) {
      return [
        `could not mark the slot ${row.id} in ${row.source_label} as taken over (${toStrataError(error).message}): ` +
          'do not let the previous platform reach that source',
      ];
    }
  };
  return (await Promise.all(follows.map(mark))).flat();
}
