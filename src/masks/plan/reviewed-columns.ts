/**
 * Binds rules to the columns for which they were reviewed. Rules name columns, but a column's identity is the OIDs of
 * its database and table, and its `attnum`. Each copy and refresh records these, and the next one compares them.
 */
import { isDeepStrictEqual } from 'node:util';
import type { MaskJob, ReviewedTable } from '../../api/masker/masker.ts';
import type { DatabaseRules, MaskProblem } from '../../api/masks/rules.ts';
import { keyOf, nameOf } from './catalog.ts';
import { rulesFor } from './check-rules.ts';
import { type ColumnPlan, type DatabasePlan, isMask, problemOf } from './mask-plan.ts';

export function reviewedTables({ rules, tables }: DatabasePlan, databaseOid: number): ReviewedTable[] {
  return tables.map(({ table, columns }) => {
    const kept = new Set(columns.filter(({ rule }) => !isMask(rule)).map(({ column }) => column.name));
    return {
      ...{ databaseOid, database: rules.name, oid: table.oid, schema: table.schema, name: table.name },
      partitionOids: table.tree.map(({ oid }) => oid).filter((oid) => oid !== table.oid),
      ...(table.filter && { filter: table.filter }),
      columns: table.columns.map(({ name, number, isGenerated, inputs }) => ({
        ...{ name, number },
        isHidden: !(isGenerated ? inputs : [name]).every((each) => kept.has(each)),
      })),
    };
  });
}

/**
 * Finds the columns that would get a rule written for another column of the same name, and those that were masked and
 * would now be copied unmasked.
 */
export function replacedColumns(job: MaskJob, plan: DatabasePlan, databaseOid: number): MaskProblem[] {
  if (job.acceptsReplaced === true) return [];
  const database = plan.rules.name;
  const reviewed = job.reviewedTables.filter((each) => each.databaseOid === databaseOid);
  const owners = new Map(reviewed.flatMap((each) => [each.oid, ...each.partitionOids].map((oid) => [oid, each])));
  const [oldRules, newRules] = [columnRules(rulesFor(job.previousRules, database)), columnRules(plan.rules)];
  return plan.tables.flatMap(({ table, columns }) => {
    const was = owners.get(table.oid)?.oid === table.oid ? owners.get(table.oid) : undefined;
    const hasSameName = was?.database === database && keyOf(was) === keyOf(table);
    // Attaching or detaching a partition puts its rows under another table's masking rules, so find the table that they
    // belonged to before.
    const formerOwner = table.tree
      .map(({ oid }) => owners.get(oid))
      .find((owner) => owner !== was && owner?.columns.some(({ isHidden }) => isHidden));
    const reasonFor = ({ column, rule }: ColumnPlan): string | undefined => {
      const key = `${keyOf(table)}\0${column.name}`;
      const hasOldRule = oldRules.has(key) && isDeepStrictEqual(oldRules.get(key)!.rule, newRules.get(key)?.rule);
      const old = was?.columns.find(({ number }) => number === column.number);
      const isSame = hasSameName && old?.name === column.name;
      if (hasOldRule && !isSame) return 'is not the column for which its rule was written';
      if (isMask(rule)) return undefined;
      if (formerOwner !== undefined) return `has rows that the rules of ${nameOf(formerOwner)} hid, and would be kept`;
      if (old?.isHidden !== true) return undefined;
      if (!isSame) return `was hidden as ${nameOf(was!)}.${old.name}, and would be kept`;
      return hasOldRule ? 'no longer takes a mask from another column, and would be kept' : undefined;
    };
    return columns.flatMap((each) => {
      const reason = reasonFor(each);
      if (reason === undefined) return [];
      const { name } = each.column;
      const problem = `${reason}: review the rule, then change it or refresh with --accept-replaced`;
      return problemOf('replaced', database, table, name, problem, newRules.get(`${keyOf(table)}\0${name}`)?.line);
    });
  });
}

function columnRules({ tables }: DatabaseRules) {
  return new Map(tables.flatMap((table) => table.columns.map((each) => [`${keyOf(table)}\0${each.name}`, each])));
}
