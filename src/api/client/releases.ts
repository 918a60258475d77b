/**
 * Compares the releases of a client and a platform. Releases that differ in the patch number have the same API. No
 * other code adapts to another release.
 */
import { CLIENT_PATH } from '../access/client-setup.ts';

/** The response header that names the platform's release. */
export const VERSION_HEADER = 'strata-version';

export interface ReleaseMismatch {
  readonly older: 'client' | 'platform';
  /** Names both releases, and says which to update. */
  readonly advice: string;
}

/** Returns the release that a response names, or undefined if the response does not come from a platform. */
export function platformRelease(headers: Readonly<Record<string, unknown>>): string | undefined {
  const version = headers[VERSION_HEADER];
  return typeof version === 'string' ? /^\d+\.\d+\.\d+/.exec(version)?.[0] : undefined;
}

export function compareReleases(
  client: string,
  platform: string | undefined,
  origin: string,
): ReleaseMismatch | undefined {
  if (platform === undefined) return undefined;
  const install = `${origin}${CLIENT_PATH} ("strata whoami" prints the command)`;
  const upgrade = `the platform (${platform}) is older than this client (${client}): upgrade and restart the platform`;
  const difference = rankOf(client) - rankOf(platform);
  if (difference === 0) return undefined;
  if (difference > 0) return { older: 'platform', advice: `${upgrade}, or install its client from ${install}` };
  const advice = `this client (${client}) is older than the platform (${platform}): update the client from ${install}`;
  return { older: 'client', advice };
}

/** Adds the advice to an error that different releases can cause: an invalid request, or a route that is missing. */
export function explainError(status: number, message: string, mismatch: ReleaseMismatch | undefined): string {
  const isSuspect = status === 400 || (status === 404 && message.endsWith('Strata does not provide this service'));
  return mismatch !== undefined && isSuspect ? `${message}; ${mismatch.advice}` : message;
}

function rankOf(version: string): number {
  const [major = 0, minor = 0] = version.split('.').map(Number);
  return major * 1e6 + minor;
}
