/** Stops new rules that can show values which are masked now, as an outdated file can, until the user agrees. */
import { useState } from 'preact/hooks';
import { joinName, parseRules } from '../../api/masks/rules-document.ts';
import { canReveal, type MaskRules } from '../../api/masks/rules.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { MaskedTable } from '../../api/v2/masks/masks.ts';
import { api } from '../api.ts';

/** The kinds of rule that a masked branch reports for a column which has no mask to lose. */
const UNMASKED = new Set(['keep', 'generated', 'none']);
const UNKNOWN = 'Any column, because the current rules could not be read';

/** Returns a check that throws until the user has agreed to the columns that `view` lists. */
export function useUnmaskedColumns() {
  const [listed, setListed] = useState<readonly string[]>([]);
  const [isAgreed, setIsAgreed] = useState(false);
  const list = (columns: readonly string[]) => {
    setListed(columns);
    setIsAgreed(false);
  };
  const check = async (masked: Branch, document: unknown) => {
    const rules = parseRules(document);
    const found = await api.request('GET /projects/:project/branches/:branch/masks', branchParams(masked)).then(
      ({ tables }) => unmaskedBy(rules, tables),
      () => [UNKNOWN],
    );
    const agreed = new Set(isAgreed ? listed : []);
    if (found.every((each) => agreed.has(each))) return;
    list(found);
    throw new Error('These rules can show values that are masked now. Check the list, and select its checkbox.');
  };
  const view = listed.length > 0 && (
    <section class="rule-findings" aria-label="Columns that lose their mask">
      <ul tabIndex={0}>
        {listed.map((each) => (
          <li key={each}>{each}</li>
        ))}
      </ul>
      <label class="check caution">
        <input type="checkbox" checked={isAgreed} onChange={() => setIsAgreed(!isAgreed)} /> Developers may see the real
        values of these columns
      </label>
    </section>
  );
  return { check, view, reset: () => list([]) };
}

function unmaskedBy(rules: MaskRules, current: readonly MaskedTable[]): string[] {
  const kinds = new Map(
    current.flatMap(({ database, schema, name, columns }) =>
      columns.map((column) => [joinName([database, schema, name, column.name]), column.rule] as const),
    ),
  );
  return rules.databases.flatMap((database) =>
    database.tables.flatMap((table) =>
      table.columns.flatMap(({ name, rule }) => {
        const path = joinName([database.name, table.schema, table.name, name]);
        const before = kinds.get(path) ?? 'none';
        return UNMASKED.has(before) || before === rule.kind || !canReveal(rule)
          ? []
          : [`${path}: from ${before} to ${rule.kind}`];
      }),
    ),
  );
}
