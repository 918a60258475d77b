/** Marks the slots of followed sources as taken over, before the previous platform can return and read them. */
import { join } from 'node:path';
import type { Client } from 'pg';
import { RiskError } from '../api/access/risks.ts';
import { toStrataError } from '../base/errors.ts';
import { within } from '../base/time-limit.ts';
import { PASSWORD_KEY_FILE_NAME, SecretBox } from '../control/core/secrets.ts';
import { FollowRecords } from '../control/follow/follow-records.ts';
import { loadSourceCode } from '../control/follow/source-code.ts';
import type { FollowRow, Metadata } from '../control/metadata/metadata.ts';
import { Settings } from '../control/metadata/settings.ts';

const TIMEOUT_MS = 5_000;

/** A copy of a store shows no heartbeat of the running platform, but it has the same sources. */
export async function rejectSlotsInUse(metadata: Metadata, dataDirectory: string): Promise<void> {
  const { follows, inSource } = sourcesOf(metadata, dataDirectory);
  const read = async (row: FollowRow) => {
    const { readSlot } = await loadSourceCode();
    return inSource(row, (client) => readSlot(client, row.id)).catch(() => undefined);
  };
  const slots = await Promise.all(follows.map(read));
  const used = follows.find((_, index) => slots[index]?.isActive);
  if (used === undefined) return;
  const message =
    `a platform still reads the slot ${used.id} in ${used.source_label}, and this recovery takes the slot from it: ` +
    'stop that platform first, or test with "strata recover --drill" instead';
  throw new RiskError([{ name: 'accept_takeover', message }]);
}

/** Returns warnings. A drill must not call this. */
export async function takeOverSlots(metadata: Metadata, dataDirectory: string, ownerEpoch: number): Promise<string[]> {
  const { follows, inSource } = sourcesOf(metadata, dataDirectory);
  new Settings(metadata).set('inherited-slots', follows.map(({ id }) => id).join(','));
  const mark = async (row: FollowRow): Promise<string[]> => {
    const { markOwner, hasFreeSlot } = await loadSourceCode();
    try {
      return await inSource(row, async (client) => {
        await markOwner(client, row.id, ownerEpoch);
        if (await hasFreeSlot(client)) return [];
        return [
          `${row.source_label} has no replication slot left after marking ${row.id} as taken over, ` +
            'so pg_basebackup can fail there: drop an unused slot, or raise max_replication_slots',
        ];
      });
    } catch (error) {
      return [
        `could not mark the slot ${row.id} in ${row.source_label} as taken over (${toStrataError(error).message}): ` +
          'do not let the previous platform reach that source',
      ];
    }
  };
  return (await Promise.all(follows.map(mark))).flat();
}

function sourcesOf(metadata: Metadata, dataDirectory: string) {
  const secrets = SecretBox.fromFile(join(dataDirectory, PASSWORD_KEY_FILE_NAME));
  const records = new FollowRecords({ metadata, secrets, now: Date.now });
  const inSource = async <T>(row: FollowRow, use: (client: Client) => Promise<T>): Promise<T> => {
    const { withSource } = await loadSourceCode();
    const source = { ...records.sourceOf(row), connect_timeout: String(TIMEOUT_MS / 1000) };
    return withSource(source, (client) => within(TIMEOUT_MS, use(client)));
  };
  return { follows: records.all().filter((row) => row.stopped_at === null), inSource };
}
