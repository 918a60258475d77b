/**
 * Finds the cells of a reference that may be a password of one plain word, such as `changeme`. Its form does not tell
 * such a password from a code, so a single word needs evidence that it is something else.
 */
import type { SeedTable } from '../../api/masks/seeds.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { CODE, ending, having, kindOfName, wordsOf } from '../core/column-names.ts';
import { LABEL, VALUE } from '../rows/credential-cells.ts';
import { isSoftwareName, type Vocabulary } from '../suggest/vocabulary.ts';

const WORD = /^\p{L}[\p{L}\d_!?@#$%*+-]{3,63}$/u;
const USUAL_PASSWORD = /^(?:admin\w*|pass\w*|root|test|guest|default|master|welcome|manager|system|user|login)\d*$/i;
const PASSWORD_NAME = having('kennwort passe mdp contrase[nñ]a clave senha wachtwoord has[lł]o parola l[oö]senord');
/** Matches the names that are known, but leave open whether the value is a credential. */
const OPEN_NAME = ending('auth access bind code value val data setting');
const LABEL_NAME = ending('slug caption heading abbreviation symbol icon');

/** Returns, for each cell of the rows, whether it may be such a password. Keys never are. */
export function plainPasswords(table: Omit<SeedTable, 'rows'>, rows: readonly Cells[], known: Vocabulary): boolean[][] {
  const names = table.columns.map(({ name }) => wordsOf(name));
  const isValue = (name: string): boolean => VALUE.test(name) || name === 'setting';
  const labelAt = names.findIndex((name) => LABEL.test(name) && !isValue(name));
  // In any language, the first text of a list is the name of its entries.
  const first = table.columns.findIndex(({ kind }) => kind === 'text');
  const nameAt = new Set(rows.map((row) => row[first])).size > 1 ? first : -1;
  const isOpen = table.columns.map(
    ({ name, kind }, at) => kind === 'text' && at !== labelAt && !table.keys.some((key) => key.includes(name)),
  );
  return rows.map((row) =>
    row.map((value, at) => {
      if (!isOpen[at]! || value === null) return false;
      const name = labelAt >= 0 && isValue(names[at]!) ? wordsOf(row[labelAt] ?? '') : names[at]!;
      if (PASSWORD_NAME.test(name)) return true;
      if (!WORD.test(value) || at === nameAt || isExplained(name) || wordsOf(value) === name) return false;
      return USUAL_PASSWORD.test(value) || !known.knowsAll(value);
    }),
  );
}

/** Returns true if the name of a column or setting says what its value is. */
function isExplained(name: string): boolean {
  if (OPEN_NAME.test(name)) return CODE.test(name) && name.endsWith('code');
  return isSoftwareName(name.split('_').at(-1)!) || LABEL_NAME.test(name) || kindOfName('', name) !== undefined;
}
