/**
 * Strata's own settings for read-only endpoints. They are set and stored together with the Postgres settings
 * (endpoint-settings.ts), and are also visible in Postgres.
 */

/**
 * The setting that makes a read-only endpoint forward the writes of pooled clients to the branch's primary
 * (proxy/pool/forwarding.ts).
 */
export const FORWARD_WRITES = 'strata.forward_writes';

/**
 * The setting that routes a read-only endpoint's clients to the branch's primary while the endpoint's compute is
 * unavailable (control/scaling/primary-fallback.ts).
 */
export const FALL_BACK = 'strata.fall_back_to_primary';

/**
 * The endpoint's number of computes: a fixed count such as "2", or an autoscaling range such as "1-3"
 * (control/endpoints/replicas.ts).
 */
export const REPLICAS = 'strata.replicas';
const MAX_REPLICAS = 16;

/**
 * The settings of a point-in-time endpoint. They override the project's defaults, so that its sessions are never
 * forwarded or rerouted to the branch's primary.
 */
export const POINT_IN_TIME_SETTINGS = {
  pg_settings: { [FORWARD_WRITES]: 'off', [FALL_BACK]: 'off', [REPLICAS]: '1' },
} as const;

/**
 * Postgres options that make the sessions of a point-in-time endpoint default to REPEATABLE READ. This overrides any
 * default of SERIALIZABLE, which a hot standby would reject. The two isolation levels are equivalent on data that never
 * changes.
 */
export const POINT_IN_TIME_OPTIONS = '-c default_transaction_isolation=repeatable\\ read';

export interface ReplicaLimits {
  readonly least: number;
  readonly greatest: number;
}

/** Parses a value of `strata.replicas`. Returns undefined if the value is invalid. */
export function readReplicaLimits(text: string): ReplicaLimits | undefined {
  const [, from, to = from] = /^(\d{1,2})(?:-(\d{1,2}))?$/.exec(text) ?? [];
  const [least, greatest] = [Number(from), Number(to)];
  return least >= 1 && greatest >= least && greatest <= MAX_REPLICAS ? { least, greatest } : undefined;
}

/** For each of Strata's settings for read-only endpoints: a validator, and a description of the valid values. */
export const READ_ONLY_SETTINGS: ReadonlyMap<string, readonly [takes: (text: string) => boolean, words: string]> =
  new Map([
    [FORWARD_WRITES, [(text) => text === 'on' || text === 'off', 'on or off']],
    [FALL_BACK, [(text) => text === 'on' || text === 'off', 'on or off']],
    [
      REPLICAS,
      [(text) => readReplicaLimits(text) !== undefined, `a number up to ${MAX_REPLICAS}, or a range such as 1-3`],
    ],
  ]);

/** Keeps the rest of a transaction from opening connections to other servers (compute/shim/privileges/outgoing.c). */
export const NO_OUTBOUND = 'SET LOCAL strata.outbound = off';
