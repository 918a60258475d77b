/**
 * Turns one schema dump into another. An entry that differs is dropped together with everything that depends on it,
 * and created again. A table that is created again is copied again, so the most common table changes are made in
 * place. No statement uses CASCADE, so Postgres rejects a plan that has missed a dependency.
 */
import { NeedsCopy } from '../core/sessions.ts';
import { ALTERATION, type Entry, labelOf, statementsOf } from './dump-entries.ts';
import { type OldValue, tableEdits } from './table-edits.ts';

export interface SchemaChange {
  /** The statements that remove the old entries, in order. */
  readonly removals: readonly { readonly entry: Entry; readonly sql: string }[];
  readonly removed: readonly Entry[];
  /** The entries to create, in order. Additions to a table have the kind `ALTERATION`. */
  readonly created: readonly Entry[];
}

export const NO_CHANGE: SchemaChange = { removals: [], removed: [], created: [] };

/** Matches text up to a position that is outside of quoted names. */
const NAMES = '(?:[^"]|"[^"]*")*?';
const GRANT = new RegExp(
  `^(ALTER DEFAULT PRIVILEGES ${NAMES} )?(GRANT|REVOKE) (${NAMES}) ` +
    `(?:TO|FROM) ((?:"[^"]*")+|\\w+)(?: WITH GRANT OPTION)?$`,
);
const COMMENT = new RegExp(`^COMMENT ON ${NAMES} IS (?=E?')`);

export async function schemaChange(
  before: readonly Entry[],
  after: readonly Entry[],
  oldValue: OldValue,
): Promise<SchemaChange> {
  const wanted = new Set(after.map(identityOf));
  const byId = new Map(before.map((entry) => [entry.id, entry]));
  const dependents = Map.groupBy(
    before.flatMap((entry) => entry.dependencies.map((id) => ({ id, entry }))),
    ({ id }) => id,
  );
  const attached = attachedIndexes(before);
  const undo = new Map<Entry, string[] | undefined>();
  const remove = async (entry: Entry): Promise<void> => {
    if (undo.has(entry)) return;
    undo.set(entry, attached.has(entry) ? undefined : await undoOf(entry));
    for (const dependent of dependents.get(entry.id) ?? []) await remove(dependent.entry);
  };
  const edits = tableEdits(before, after, oldValue);
  for (const entry of before) if (!wanted.has(identityOf(entry)) && !edits.has(entry)) await remove(entry);
  // If a dump entry has no statement that removes it, remove the object that it belongs to instead. The loop also
  // visits the entries that this adds.
  for (const [entry, statements] of undo) {
    const needed = entry.dependencies.map((id) => byId.get(id)!);
    if (statements !== undefined || needed.some((each) => undo.has(each))) continue;
    if (needed.length === 0) throw new NeedsCopy(`${labelOf(entry)} has changed`);
    await remove(needed[0]!);
  }
  const kept = before.filter((entry) => !undo.has(entry));
  const unchanged = new Set(kept.map(identityOf));
  const additions = new Map(
    kept.flatMap((entry) => edits.get(entry) ?? []).map((edit) => [edit.after, edit.additions]),
  );
  const withAlterations = after.map((entry) => {
    const definition = additions.get(entry)?.join(';\n');
    return definition === undefined ? entry : { ...entry, kind: ALTERATION, definition };
  });
  const removalsOf = (entry: Entry) => (undo.has(entry) ? undo.get(entry) : edits.get(entry)?.removals) ?? [];
  return {
    removals: before.toReversed().flatMap((entry) => removalsOf(entry).map((sql) => ({ entry, sql }))),
    removed: before.filter((entry) => undo.has(entry)),
    created: withIndexesBeforeAttach(withAlterations, (entry) => !unchanged.has(identityOf(entry))),
  };
}

function identityOf({ kind, schema, name, definition, owner, accessMethod }: Entry): string {
  return JSON.stringify([kind, schema, name, definition, owner, accessMethod]);
}

/** Maps the index or constraint of a partition to those of the partitioned tables above it. */
function attachedIndexes(entries: readonly Entry[]): Map<Entry, Entry[]> {
  const byId = new Map(entries.map((entry) => [entry.id, entry]));
  const attached = new Map<Entry, Entry[]>();
  for (const { kind, schema, name, dependencies } of entries) {
    if (kind !== 'INDEX ATTACH') continue;
    const indexes = dependencies.map((id) => byId.get(id)!).filter((each) => /^(?:INDEX|CONSTRAINT)$/.test(each.kind));
    // The name of a constraint's entry begins with that of its table.
    const own = indexes.find((each) => each.schema === schema && ` ${each.name}`.endsWith(` ${name}`));
    if (own !== undefined)
      attached.set(
        own,
        indexes.filter((each) => each !== own),
      );
  }
  return attached;
}

/**
 * Returns the new entries. If a partitioned index already exists, ATTACH PARTITION would build its own index on the new
 * partition. Creating the partition's index first makes Postgres use that one.
 */
function withIndexesBeforeAttach(entries: readonly Entry[], isNew: (entry: Entry) => boolean): Entry[] {
  const attached = attachedIndexes(entries);
  const hasOldParent = (index: Entry): boolean =>
    attached.get(index)?.some((parent) => !isNew(parent) || hasOldParent(parent)) === true;
  const early = [...attached.keys()].filter((index) => isNew(index) && hasOldParent(index));
  const created = entries.filter((entry) => isNew(entry) && !early.includes(entry));
  const isAttach = ({ kind }: Entry): boolean => kind === 'TABLE ATTACH';
  if (early.length === 0) return created;
  return [
    ...created.filter((entry) => !entry.isLate && !isAttach(entry)),
    ...early.map((index) => ({ ...index, isLate: false })),
    ...created.filter((entry) => entry.isLate || isAttach(entry)),
  ];
}

/** Returns the statements that remove an entry, or undefined if there are none. */
async function undoOf({ kind, definition, dropStatement }: Entry): Promise<string[] | undefined> {
  if (kind === 'COMMENT') {
    const start = COMMENT.exec(definition)?.[0];
    return start === undefined ? undefined : [`${start}NULL`];
  }
  if (kind !== 'ACL' && kind !== 'DEFAULT ACL') {
    const statements = await statementsOf(dropStatement);
    return statements.length === 0 ? undefined : statements;
  }
  // pg_dump writes privileges as the difference from the defaults, so the opposite statements restore the defaults.
  const statements: string[] = [];
  for (const statement of await statementsOf(definition)) {
    const [, start = '', verb, what, role] = GRANT.exec(statement) ?? [];
    if (verb === undefined) return undefined;
    statements.unshift(verb === 'GRANT' ? `${start}REVOKE ${what} FROM ${role}` : `${start}GRANT ${what} TO ${role}`);
  }
  return statements;
}
