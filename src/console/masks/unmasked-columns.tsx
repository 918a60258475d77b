/** Stops new rules that can show values which are masked now, as an outdated file can, until the user agrees. */
import { useState } from 'preact/hooks';
import type { RulesFile } from '../../api/client/rules-file.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { api } from '../api.ts';

/** Returns a check that throws until the user has agreed to the columns that `view` lists. */
export function useUnmaskedColumns() {
  const [listed, setListed] = useState<readonly string[]>([]);
  const [isAgreed, setIsAgreed] = useState(false);
  const list = (columns: readonly string[]) => {
    setListed(columns);
    setIsAgreed(false);
  };
  const check = async (masked: Branch, rules: RulesFile['document']) => {
    const route = 'POST /projects/:project/branches/:branch/masks/compare';
    const { lost_masks: found } = await api.request(route, { ...branchParams(masked), body: { rules } });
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
