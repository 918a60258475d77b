/** The levels at which a host confines its Postgres servers (compute/confinement/), and the operator's choices. */
import { isAbsolute, normalize } from 'node:path';
import { StrataError } from '../../base/errors.ts';

/** From the weakest to the strongest. docs/operations/security.md says what each level leaves open. */
export const CONFINEMENT_LEVELS = ['none', 'landlock', 'namespaces', 'full'] as const;
export type ConfinementLevel = (typeof CONFINEMENT_LEVELS)[number];

export interface ConfinementOptions {
  /** The lowest acceptable level. `auto` accepts any level, and `none` turns confinement off. */
  readonly level?: ConfinementLevel | 'auto' | undefined;
  /** Additional files and directories that Postgres may read, and Unix sockets to which it may connect. */
  readonly paths?: readonly string[] | undefined;
}

export interface ConfinementStatus {
  readonly level: ConfinementLevel;
  /** Why the level is not `full`. */
  readonly reason?: string;
}

export interface PlatformConfinement extends ConfinementStatus {
  /** In a cluster, the names of the agents that have this level, which is the lowest. */
  readonly agents?: string[];
}

/** Combines the statuses of a cluster's agents. */
export function lowestConfinement(
  agents: readonly { readonly name: string; readonly status: ConfinementStatus }[],
): PlatformConfinement | undefined {
  for (const level of CONFINEMENT_LEVELS) {
    const lowest = agents.filter(({ status }) => status.level === level);
    if (lowest.length === 0) continue;
    const reason = [...new Set(lowest.flatMap(({ status }) => status.reason ?? []))].join('; ');
    return { level, ...(reason !== '' && { reason }), agents: lowest.map(({ name }) => name) };
  }
  return undefined;
}

export function parseConfinementLevel(text: string): ConfinementLevel | 'auto' {
  const choices = ['auto', ...CONFINEMENT_LEVELS] as const;
  const level = choices.find((each) => each === (text.trim().toLowerCase() || 'auto'));
  if (level !== undefined) return level;
  throw new StrataError('bad-request', `${JSON.stringify(text)} is not a confinement level: use ${choices.join(', ')}`);
}

/** Parses absolute paths that are separated by commas or colons. */
export function parseConfinementPaths(text: string): string[] {
  const paths = text.split(/[,:]/).flatMap((path) => path.trim() || []);
  const wrong = paths.find((path) => !isAbsolute(path));
  if (wrong === undefined) return paths.map(normalize);
  throw new StrataError('bad-request', `${JSON.stringify(wrong)} is not an absolute path: begin it with "/"`);
}

/** Completes the options of the command line with STRATA_CONFINEMENT and STRATA_CONFINEMENT_PATHS. */
export function withConfinementVariables(given: ConfinementOptions = {}): ConfinementOptions {
  const { STRATA_CONFINEMENT: level = '', STRATA_CONFINEMENT_PATHS: paths = '' } = process.env;
  return {
    level: given.level ?? parseConfinementLevel(level),
    paths: given.paths ?? parseConfinementPaths(paths),
  };
}
