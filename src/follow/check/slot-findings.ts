/** Warns of what a replication slot can do to the source, and the source to the slot. */
import type { FollowFinding, FollowMethod, SourceConnection } from '../../api/follow/follower.ts';
import { formatBytes, quoteForShell } from '../../base/format.ts';
import { PLUGIN } from '../logical/slot.ts';
import { markerName } from '../source/owner-marker.ts';
import { removalSql } from '../source/removal-sql.ts';
import { eachHost } from '../source/source-objects.ts';
import { adviceFor } from './providers.ts';
import { readServerFacts, type ServerFacts, type SourceFacts } from './source-facts.ts';

/** The slot that following would create, and the epoch of the platform that would own it. */
export interface PlannedSlot {
  readonly name: string;
  readonly ownerEpoch: number;
}

/** The suggested value of `max_slot_wal_keep_size`, in megabytes, the unit that every provider accepts. */
const SUGGESTED_LIMIT = 20_480;
/** With a segment switch every two minutes, as for a WAL archive, a smaller limit does not last a night. */
const SMALL_LIMIT_BYTES = 4 * 1024 ** 3;
/** Patroni matches only whole names, and each attempt at a recovery uses up an epoch. */
const LATER_EPOCHS = [1, 2, 3];

/**
 * Finds the risk of a slot without a limit. `facts` describe the server that the connection string leads to now. Its
 * other servers count too, if they are reachable, because a failover moves the slot there.
 */
export async function unlimitedWalFindings(source: SourceConnection, facts: ServerFacts): Promise<FollowFinding[]> {
  // Neon drops an unused slot instead.
  if (facts.provider === 'neon') return [];
  const hosts = eachHost(source);
  const isUnlimited = (host: SourceConnection) =>
    readServerFacts({ ...host, connect_timeout: '5' }).then(
      ({ slotLimitBytes }) => slotLimitBytes < 0,
      () => false,
    );
  const answers = hosts.length > 1 ? await Promise.all(hosts.map(isUnlimited)) : [];
  const unlimited = hosts.filter((_, i) => answers[i]).map(({ host, port }) => `${host}:${port || 5432}`);
  if (facts.slotLimitBytes >= 0 && unlimited.length === 0) return [];
  const finding = warning(
    `max_slot_wal_keep_size is unlimited${unlimited.length === 0 ? '' : ` on ${unlimited.join(', ')}`}: ` +
      'while Strata is stopped or unreachable, the source keeps all WAL, which can fill its disk',
    facts.provider === 'azure' ? 'Azure does not let you set it, so add an alert on free storage' : chooseLimit(facts),
  );
  return [{ ...finding, risk: 'accept_unlimited_wal' }];
}

export function* slotFindings(facts: SourceFacts): Generator<FollowFinding> {
  const { slotLimitBytes, idleSlots, provider, major } = facts;
  if (provider === 'neon') {
    yield warning(
      'Neon keeps its compute running and bills it while Strata follows, and drops a slot that is unused for about ' +
        '40 hours',
      'run "strata follow stop" when you no longer need current data',
    );
  }
  if (slotLimitBytes >= 0 && slotLimitBytes < SMALL_LIMIT_BYTES) {
    yield warning(
      `max_slot_wal_keep_size is only ${formatBytes(slotLimitBytes)}: if the source writes more WAL during one ` +
        'transaction or an outage of Strata, the slot is lost, and the branch needs a new copy',
      chooseLimit(facts),
    );
  }
  if ((provider === 'rds' || provider === 'aurora') && major < 17) {
    yield warning('the slot blocks a major upgrade of the source', 'run "strata follow stop" before such an upgrade');
  }
  for (const name of idleSlots) {
    const message = `the source keeps WAL for the slot ${name}, which no Strata platform is reading`;
    yield warning(message, `if its platform is gone, run: ${removalSql(name)}`);
  }
}

/**
 * The configuration is JSON, which is also YAML. It never matches physical slots by type, because Patroni would then
 * keep the slots of former members.
 */
export function* patroniFindings(
  { patroniCluster, database, major }: SourceFacts,
  method: FollowMethod,
  { name, ownerEpoch }: PlannedSlot,
): Generator<FollowFinding> {
  if (patroniCluster === null) return;
  const edit = `run "patronictl edit-config ${quoteForShell(patroniCluster)}", and add`;
  const logical = { type: 'logical', database: database.name, plugin: PLUGIN };
  const markers = LATER_EPOCHS.map((step) => ({ name: markerName(name, ownerEpoch + step) }));
  yield warning(
    'Patroni manages the source, and drops slots that it does not know when Postgres restarts; ' +
      'the branch then needs a new copy',
    `${edit} ignore_slots: ${JSON.stringify([method === 'logical' ? logical : { name }, ...markers])}`,
  );
  if (method === 'physical') return;
  yield warning(
    'after a switchover, the branch needs a new copy, unless the standbys have a copy of the slot',
    major >= 17
      ? 'use Patroni 4.1 or later, and turn on sync_replication_slots and hot_standby_feedback'
      : 'Patroni restarts each standby to copy a permanent slot, and creates it again if it is dropped, so list it ' +
          `only from the end of the first copy until you end following: ${edit} ` +
          `slots: ${JSON.stringify({ [name]: logical })}`,
  );
}

function chooseLimit(facts: ServerFacts): string {
  const limit = adviceFor(facts).set('max_slot_wal_keep_size', SUGGESTED_LIMIT);
  return `choose a limit in megabytes that fits on the source's disk; for example, ${limit}`;
}

function warning(message: string, fix: string): FollowFinding {
  return { kind: 'warning', message, fix };
}
