/**
 * Keeps a session's settings from changing the values that pass between steps as text. A step prints them under the
 * session's settings, and the next step normally parses them with a cast. That is wrong in two cases, in which
 * `strata_shards.parse_value` does it instead:
 *
 * - Under `array_nulls = off` or `xmloption = document`, Postgres cannot read all that it has printed.
 * - A cursor or a portal parses the values when they are fetched, and the settings may have changed by then.
 */
import { PARSE_VALUE_REVISION } from '../../../sharding/database/revision.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import { CURRENT_TEXT_SETTINGS, EXACT_PARSING, FORMAT_SETTINGS } from '../../../sharding/scatter/values.ts';
import type { Link } from '../link.ts';
import { selectJson } from '../own-statements.ts';
import { haveRevision, requireRevision } from '../revisions.ts';

/** Returns the `formats` for the inputs of a statement (sharding/scatter/steps.ts), or undefined if casts suffice. */
export async function formatsFor(
  links: readonly Link[],
  isFetchedLater: boolean,
  hasSensitiveView: boolean,
): Promise<string[] | undefined> {
  const values = await selectJson<string[]>(links[0]!, `pg_catalog.to_json(${CURRENT_TEXT_SETTINGS})`);
  const formats = values.splice(0, FORMAT_SETTINGS.length);
  if (values.join() === Object.values(EXACT_PARSING).join())
    return isFetchedLater && (await haveRevision(links, PARSE_VALUE_REVISION)) ? formats : undefined;
  if (hasSensitiveView)
    throw new Rejection(
      'ST-S018',
      'the constants of a view in this statement need the default array_nulls and xmloption',
    );
  await requireRevision(links, PARSE_VALUE_REVISION);
  return formats;
}

/** Runs `work` under `EXACT_PARSING`. After an error, the rollback restores the session's settings. */
export async function withExactParsing(link: Link, work: () => Promise<unknown>): Promise<void> {
  const names = Object.keys(EXACT_PARSING);
  const select = (calls: readonly string[]) =>
    selectJson<string[]>(link, `pg_catalog.json_build_array(${calls.join()})`);
  const set = (values: readonly string[]) =>
    select(names.map((name, at) => `pg_catalog.set_config('${name}', '${values[at]}', true)`));
  const before = await select(names.map((name) => `pg_catalog.current_setting('${name}')`));
  await set(Object.values(EXACT_PARSING));
  await work();
  await set(before);
}
