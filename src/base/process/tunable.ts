/**
 * Lets a test shorten periodic work or lower a size threshold, so that it need not wait or write as much as a user
 * would. Child processes inherit the variables. They are no settings for users, and may change in any release.
 */

/** Returns the number in the environment variable `STRATA_TEST_<name>` if it is set, and otherwise `usual`. */
export function tunable(
  name: `${string}_${'SECONDS' | 'MS' | 'BYTES' | 'HEARTBEATS' | 'COUNT'}`,
  usual: number,
): number {
  return Number(process.env[`STRATA_TEST_${name}`] || usual);
}
