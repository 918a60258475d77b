/**
 * Handles a new enum label whose name the source freed by renaming another label. A merge commits new labels before its
 * main transaction, but renames labels inside it, so the name is still taken when the label is added.
 *
 * The new label is therefore committed under a temporary name that is derived from its real one, and the main
 * transaction renames it. If the merge fails, the next merge finds the label by that temporary name.
 */
import type { Client } from 'pg';
import type { LabelsAndRoles } from '../../api/row-comparison.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readCells } from '../core/tables.ts';
import type { Renaming } from '../diff/align-names.ts';

const PREFIX = 'strata_pending_';
const PENDING_NAME = `'${PREFIX}' || left(encode(sha256(convert_to(enumlabel, 'UTF8')), 'hex'), 16)`;
const WITH_TYPES = `pg_enum e JOIN pg_type t ON t.oid = enumtypid JOIN pg_namespace n ON n.oid = typnamespace`;
const TYPE_NAME = `format('%I.%I', nspname, typname)`;
const renaming = (from: string, to: string): string =>
  `format('ALTER TYPE %s RENAME VALUE %L TO %L', ${TYPE_NAME}, ${from}, ${to})`;

const PENDING = `SELECT ${TYPE_NAME}, enumlabel FROM ${WITH_TYPES} WHERE starts_with(enumlabel::text, '${PREFIX}')`;
/**
 * Selects the source's enum labels that the target has under temporary names. `$1` has the types, and `$2` the
 * temporary names.
 */
const WANTED = `SELECT ${TYPE_NAME}, enumlabel, ${renaming(PENDING_NAME, 'enumlabel')},
  ${renaming('enumlabel', PENDING_NAME)}
  FROM ${WITH_TYPES} WHERE (${TYPE_NAME}, ${PENDING_NAME}) IN (SELECT * FROM unnest($1::text[], $2::text[]))`;
const IS_TAKEN = `SELECT FROM ${WITH_TYPES} WHERE ${TYPE_NAME} = $1 AND enumlabel = $2`;
const LABELS = `SELECT e.oid, enumtypid || ' ' || enumlabel, ${renaming('enumlabel', PENDING_NAME)} FROM ${WITH_TYPES}`;

/**
 * Renames the enum labels that were committed in the target under temporary names to their names in the source. Call it
 * after the merge has applied its other renames.
 */
export async function namePendingLabels({ theirs, ours }: MergedSides): Promise<Renaming[]> {
  const pending = await readCells(ours, PENDING);
  if (pending.length === 0) return [];
  const wanted = await readCells(theirs, WANTED, [pending.map(([type]) => type), pending.map(([, label]) => label)]);
  const done: Renaming[] = [];
  for (const [type, label, statement, reverse] of wanted) {
    if ((await ours.query(IS_TAKEN, [type, label])).rowCount !== 0) continue;
    await ours.query(statement!);
    done.push({ statement: statement!, reverse: reverse! });
  }
  return done;
}

/** Creates new enum labels and roles in the open transaction. `onStatement` is called before each of them. */
export async function addLabelsAndRoles(
  client: Client,
  { renames, statements, reverse }: LabelsAndRoles,
  onStatement?: (statement: string) => void,
): Promise<void> {
  await withPendingLabels(client, async () => {
    await client.query(renames.join('; '));
    for (const statement of statements) {
      onStatement?.(statement);
      await client.query(statement);
    }
  });
  await client.query(reverse.join('; '));
}

/**
 * Runs `work`, which renames and adds enum labels, and ensures that its renames can be reverted. An added label that
 * has taken the old name of a renamed label would prevent that, so it gets a temporary name afterwards.
 */
async function withPendingLabels(client: Client, work: () => Promise<unknown>): Promise<void> {
  const before = new Map((await readCells(client, LABELS)).map(([oid, place]) => [oid, place]));
  await work();
  const taken = new Set(before.values());
  for (const [oid, place, statement] of await readCells(client, LABELS)) {
    if (!before.has(oid) && taken.has(place)) await client.query(statement!);
  }
}
