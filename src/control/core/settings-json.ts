/**
 * Limits the size of project and endpoint settings. They could otherwise grow without bound, because each update can
 * add unknown fields, which are stored too. Large settings would slow down every connection, because each one reads
 * them.
 */
import { StrataError } from '../../base/errors.ts';

const LENGTH_MAX = 256 * 1024;

/** Serializes settings for the metadata database. Throws `bad-request` if they are too long. */
export function settingsJson(settings: object): string {
  const json = JSON.stringify(settings);
  if (json.length <= LENGTH_MAX) return json;
  throw new StrataError(
    'bad-request',
    `the settings would have ${json.length} characters as JSON, and the limit is ${LENGTH_MAX}: shorten them`,
  );
}
