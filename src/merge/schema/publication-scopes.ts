/**
 * Merges publications that use ALL SEQUENCES or EXCEPT, which are new in Postgres 19 and unknown to pg-delta. The
 * statements that pg-delta plans for such a publication are replaced with one ALTER PUBLICATION that sets everything it
 * publishes. read-facts.ts defines how the two clauses are represented for pg-delta.
 */
import type { Fact, FactBase } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import { quoteName } from '../../postgres/sql-text.ts';
import { ALL_SEQUENCES, EXCLUDED } from '../diff/read-facts.ts';
import type { SchemaStep } from './schema-step.ts';

type Phases = Pick<SchemaStep, 'before' | 'after'>;

const SEQUENCES_OPTION = new RegExp(`(\\(publish = '[a-z, ]*?)(?:, )?${ALL_SEQUENCES}'`);

export async function withPublicationScopes(target: Client, merged: FactBase, phases: Phases): Promise<Phases> {
  let { before, after } = phases;
  for (const fact of merged.facts()) {
    if (fact.id.kind !== 'publication') continue;
    const [create, alter] = [
      `CREATE PUBLICATION ${quoteName(fact.id.name)} `,
      `ALTER PUBLICATION ${quoteName(fact.id.name)} `,
    ];
    const isChange = (sql: string): boolean => sql.startsWith(create) || sql.startsWith(alter);
    const scope = scopeOf(merged, fact);
    if (scope === '' || ![...before, ...after].some(isChange) || !(await canSetScope(target))) continue;
    const rewrite = (sql: string): string[] => {
      if (sql.startsWith(`${alter}ADD TABLE `) || sql.startsWith(`${alter}DROP TABLE `)) return [];
      return [isChange(sql) ? sql.replace(SEQUENCES_OPTION, "$1'") : sql];
    };
    // Set the publication's table list as early as possible, so that the merged rows of an excluded table are not
    // published.
    const isCreatedLate = after.some((sql) => sql.startsWith(create));
    before = before.flatMap(rewrite).concat(isCreatedLate ? [] : `${alter}SET ${scope}`);
    after = after.flatMap(rewrite).concat(isCreatedLate ? `${alter}SET ${scope}` : []);
  }
  return { before, after };
}

/** Returns the publication's ALL … clause, or an empty string if it lists its tables or schemas. */
function scopeOf(merged: FactBase, publication: Fact): string {
  const excluded = merged
    .childrenOf(publication.id)
    .flatMap(({ id, payload }) =>
      id.kind === 'publicationRel' && payload['where'] === EXCLUDED
        ? [`TABLE ONLY ${quoteName(id.schema, id.table)}`]
        : [],
    );
  const tables = excluded.length === 0 ? 'ALL TABLES' : `ALL TABLES EXCEPT (${excluded.join(', ')})`;
  const hasSequences = (publication.payload['publish'] as readonly string[]).includes(ALL_SEQUENCES);
  return [
    ...(publication.payload['allTables'] === true ? [tables] : []),
    ...(hasSequences ? ['ALL SEQUENCES'] : []),
  ].join(', ');
}

async function canSetScope(client: Client): Promise<boolean> {
  return (await client.query(`SELECT WHERE current_setting('server_version_num')::int >= 190000`)).rowCount === 1;
}
