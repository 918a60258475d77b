/**
 * Checks that the source's values of composite types mean the same in the target. A merge copies such a value as a list
 * of fields without names, and reports a conflict if the target would assign the fields to different attributes.
 */
import type { Client } from 'pg';
import type { RowChange } from '../../../api/row-comparison.ts';
import { RELATION } from '../../../postgres/catalog/relations.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import { isNewValue } from '../../core/column-changes.ts';
import { type ConflictMessage, conflictMessage } from '../../core/conflict-messages.ts';
import type { Conflicts } from '../../core/conflicts.ts';
import type { MergedSides } from '../../core/open-merge.ts';
import type { TablePair } from '../../diff/table-pairs.ts';
import { readJson } from '../../core/tables.ts';
import { inScope } from '../../core/scope.ts';

/** An attribute (field) of a composite type that occurs in a column's type. */
interface Attribute {
  /** The attribute's name, qualified by its type's name. */
  readonly name: string;
  readonly typeOid: number;
  readonly number: number;
  /** The highest attribute number that the type has ever assigned. */
  readonly lastNumber: number;
}

/** The composite type attributes that each column contains, keyed by `quoteName()` of schema, table and column. */
type Attributes = ReadonlyMap<string, readonly Attribute[]>;

const ATTRIBUTES = `WITH RECURSIVE used (relation, name, type) AS (
    SELECT attrelid, attname, atttypid FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE relkind IN ('r', 'p') AND NOT ${RELATION.isPartition} AND atttypid >= 16384
    UNION SELECT relation, name, part FROM used JOIN pg_type t ON t.oid = type,
      LATERAL (
        VALUES (typelem), (typbasetype) UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid
      ) AS parts (part)
    WHERE part >= 16384)
  SELECT json_build_array(ARRAY[nspname, c.relname, name],
    json_agg(json_build_object(
      'name', format('%s.%I', type::regtype, attname), 'typeOid', type::int8,
      'number', attnum, 'lastNumber', composite.relnatts) ORDER BY type::regtype::text, attnum))::text
  FROM used
    JOIN pg_class composite ON composite.reltype = type
    JOIN pg_attribute ON attrelid = composite.oid AND attnum > 0 AND NOT attisdropped
    JOIN pg_class c ON c.oid = relation
    JOIN pg_namespace n ON n.oid = c.relnamespace
  GROUP BY nspname, c.relname, name`;

export class Composites {
  readonly #sides: Readonly<Record<keyof MergedSides, Attributes>>;
  readonly #conflicts: Conflicts;

  private constructor([base, theirs, ours]: readonly Attributes[], conflicts: Conflicts) {
    this.#sides = { base: base!, theirs: theirs!, ours: ours! };
    this.#conflicts = conflicts;
  }

  /**
   * Reads the attributes of composite types in the merge's base, source and target. Call it after the target's schema
   * has been changed for the incoming rows.
   */
  static async read(
    { base, theirs, ours }: MergedSides,
    pairs: readonly TablePair[],
    conflicts: Conflicts,
  ): Promise<Composites> {
    const mayHaveSome = pairs.some(({ afterTable }) => afterTable.columns.some(({ type }) => type.includes('.')));
    const read = async (client: Client): Promise<Attributes> => {
      const found = mayHaveSome ? await readJson<[string[], Attribute[]]>(client, inScope(client, ATTRIBUTES)) : [];
      return new Map(found.map(([names, attributes]) => [quoteName(...names), attributes]));
    };
    return new Composites(await Promise.all([base, theirs, ours].map(read)), conflicts);
  }

  /**
   * Reports a conflict if an attribute of a composite type was dropped and added again. Doing so clears the attribute's
   * values without writing any row, so comparing rows would miss the change. The source must be a descendant or an
   * ancestor of the merge base.
   */
  reportRecreated(pair: TablePair): void {
    for (const column of pair.table.columns) {
      const [was, there, here] = this.#of(pair, column);
      for (const { name, typeOid, number } of there) {
        const old = was.filter((each) => each.typeOid === typeOid);
        const before = old.find((each) => each.name === name);
        if (before === undefined && number <= (old[0]?.lastNumber ?? 0)) {
          this.#tell(pair, column, conflictMessage('attributeReturnsEmpty', name));
        } else if (
          before !== undefined &&
          before.number !== number &&
          here.find((each) => each.name === name)?.number === before.number
        ) {
          this.#tell(pair, column, conflictMessage('attributeRecreated', name));
        }
      }
    }
  }

  /**
   * Returns true if the target would interpret every composite value in `changes` correctly. Otherwise reports a
   * conflict.
   */
  fit(pair: TablePair, changes: readonly RowChange[]): boolean {
    return pair.table.columns.every((column, at) => {
      const [, there, here] = this.#of(pair, column).map((all) => all.map(({ name }) => name).join(', '));
      if (there === here || there === '' || here === '') return true;
      if (!changes.some((change) => isNewValue(change, at))) return true;
      this.#tell(pair, column, conflictMessage('attributesDiffer', there!, here!), false);
      return false;
    });
  }

  #of(
    { table: { schema, name } }: TablePair,
    column: string,
  ): readonly [readonly Attribute[], readonly Attribute[], readonly Attribute[]] {
    const { base, theirs, ours } = this.#sides;
    const key = quoteName(schema, name, column);
    return [base.get(key) ?? [], theirs.get(key) ?? [], ours.get(key) ?? []];
  }

  #tell({ table: { schema, name } }: TablePair, column: string, why: ConflictMessage, maySettle = true): void {
    const conflict = { kind: 'cast', schema, table: name, column, ...why } as const;
    if (maySettle && this.#conflicts.sideOf(conflict) === 'ours') return;
    this.#conflicts.addOnce(conflict, maySettle ? ['ours'] : []);
  }
}
