/**
 * Decides from its text alone whether a rule can have shown anything but certain columns of its row. The table may have
 * changed since, so every word that is not known to be something else counts as a column.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import { namesIn } from '../../api/masks/sql-names.ts';

const wordsIn = (text: string): ReadonlySet<string> => new Set(text.split(/\s+/));

/** These words are reserved, so they cannot name a column without quotes. */
const KEYWORDS = wordsIn('and or not in is null true false like ilike case when then else end any all array');
/** These functions read only their arguments. A user's function can read other tables. */
const FUNCTIONS = wordsIn(`abs btrim ceil coalesce concat convert_to date_trunc encode floor greatest least left length
  lower md5 nullif regexp_replace repeat replace right round sha256 split_part substr substring trim trunc upper`);

export function readsOnly(rule: MaskRule, isShown: (column: string) => boolean): boolean {
  if (rule.kind === 'sql') return namesOnly(rule.expression, isShown);
  if (rule.kind !== 'cases') return true;
  const isCovered = rule.cases.every((each) => namesOnly(each.when, isShown) && readsOnly(each.rule, isShown));
  return isCovered && readsOnly(rule.otherwise, isShown);
}

function namesOnly(sql: string, isShown: (column: string) => boolean): boolean {
  const isCovered = namesIn(sql)?.every(({ name, isQuoted, next }) => {
    if (!isQuoted && KEYWORDS.has(name)) return true;
    return next === '(' ? FUNCTIONS.has(name) : next === '' && isShown(name);
  });
  return isCovered === true;
}
