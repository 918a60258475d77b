/** The two systems under test and the run's parameters, for the benchmarks that use a whole platform. */
import type { BenchedPlatform } from './strata.ts';
import type { Vanilla } from './vanilla.ts';

export interface Contenders {
  readonly vanilla: Vanilla;
  readonly strata: BenchedPlatform;
  /** Extra environment variables for the processes of both Strata and plain Postgres. */
  readonly env: Readonly<Record<string, string>>;
  readonly rounds: number;
  /** Duration of each pgbench run. */
  readonly seconds: number;
  /** pgbench's scale factor. */
  readonly scale: number;
}
