/** Who is asked, and how much, by every question to a whole platform. */
import type { BenchedPlatform } from './strata.ts';
import type { Vanilla } from './vanilla.ts';

export interface Contenders {
  readonly vanilla: Vanilla;
  readonly strata: BenchedPlatform;
  /** Of the processes of both. */
  readonly env: Readonly<Record<string, string>>;
  readonly rounds: number;
  /** Of each pgbench run. */
  readonly seconds: number;
  /** Of pgbench's tables. */
  readonly scale: number;
}
