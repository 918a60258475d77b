/** The size of the pageserver's thread pools. */
import { availableParallelism } from 'node:os';
import { StrataError } from '../base/errors.ts';

const DEFAULT_THREADS_MAX = 8;
const THREADS_MAX = 64;

/** Returns the number of threads for each kind of work: `STRATA_PAGESERVER_THREADS`, or else half of the CPU cores. */
export function threadCount(setting = process.env['STRATA_PAGESERVER_THREADS'] ?? ''): number {
  if (setting.trim() === '') return Math.min(DEFAULT_THREADS_MAX, Math.floor(availableParallelism() / 2));
  if (/^\s*\d+\s*$/.test(setting) && Number(setting) <= THREADS_MAX) return Number(setting);
  const advice = `set it to a whole number from 0 to ${THREADS_MAX}, or unset it`;
  throw new StrataError('bad-request', `STRATA_PAGESERVER_THREADS is ${JSON.stringify(setting)}; ${advice}`);
}
