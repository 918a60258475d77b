/**
 * Handles generated columns. pg-delta drops and re-adds a column whose expression changes, which is correct only if the
 * column is still generated afterwards.
 */
import type { Fact, FactBase } from '@supabase/pg-delta/core';
import { quoteName } from '../../postgres/sql-text.ts';
import type { Core, Sides } from './merge-facts.ts';

export function isGenerated(fact: Fact | undefined): boolean {
  return typeof fact?.payload['generatedExpr'] === 'string';
}

/**
 * Returns the statements that turn the target's generated columns into plain ones with the same values, and the
 * resulting schema.
 */
export function dropExpressions(
  core: Core,
  { base, theirs, ours }: Sides,
  merged: FactBase,
): { readonly statements: readonly string[]; readonly ours: FactBase } {
  const statements: string[] = [];
  const plain = new Set<string>();
  const facts = ours.facts().map((fact): Fact => {
    const { id } = fact;
    if (id.kind !== 'column' || !isGenerated(fact) || !merged.has(id) || isGenerated(merged.get(id))) return fact;
    // Skip a column that the source dropped and added again, because it does not keep its values.
    if (base.get(id)?.payload['_position'] !== theirs.get(id)?.payload['_position']) return fact;
    statements.push(`ALTER TABLE ${quoteName(id.schema, id.table)} ALTER COLUMN ${quoteName(id.name)} DROP EXPRESSION`);
    plain.add(core.encodeId(id));
    return { ...fact, payload: { ...fact.payload, generatedExpr: null } };
  });
  if (plain.size === 0) return { statements, ours };
  const isOfExpression = ({ from, to }: FactBase['edges'][number]): boolean =>
    plain.has(core.encodeId(from)) &&
    !merged.outgoingEdges(from).some((edge) => core.encodeId(edge.to) === core.encodeId(to));
  return {
    statements,
    ours: core.buildFactBase(
      facts,
      ours.edges.filter((edge) => !isOfExpression(edge)),
    ),
  };
}
