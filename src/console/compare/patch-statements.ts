/**
 * Selects statements from a row patch, the SQL that makes one branch's rows match another's
 * (control/diff/row-patch.ts).
 */
import { statementsOf } from '../sql/statements.ts';

/** Which kinds of row-changing SQL statements to apply when restoring rows. */
export interface Wanted {
  readonly INSERT: boolean;
  readonly UPDATE: boolean;
  readonly DELETE: boolean;
}

/**
 * Takes the SQL script that makes one branch's rows match another's. Returns its SET statements, its checks of old
 * values, and its row changes of the selected kinds.
 * Sequence changes are omitted, so that no sequence value is generated twice.
 */
export function chooseStatements(patch: string, wanted: Wanted): string[] {
  return statementsOf(patch).filter((statement) => {
    const verb = verbOf(statement);
    if (verb === 'DO' || (statement.includes('::boolean AS changed FROM') && verb === 'SELECT'))
      return wanted.UPDATE || wanted.DELETE;
    if (statement.includes('::boolean AS cascades FROM') && verb === 'SELECT') return wanted.DELETE;
    return verb === 'SET' || (verb in wanted && wanted[verb as keyof Wanted]);
  });
}

/** Returns true unless a chosen statement is only a setting or a check. */
export function changesRows(statement: string): boolean {
  return ['INSERT', 'UPDATE', 'DELETE'].includes(verbOf(statement));
}

function verbOf(statement: string): string {
  return /^[A-Z]+/.exec(statement.replace(/^(?:--[^\n]*\n|\s)+/, ''))?.[0] ?? '';
}
