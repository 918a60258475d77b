/**
 * Translates Neon's masking rules, which call functions of PostgreSQL Anonymizer, into Strata's. Neon keeps a column
 * that has no rule, so the translation gives every other column that exists at that moment the rule `keep`.
 */
import type { InspectedTable } from '../../api/masker/masker.ts';
import { joinName } from '../../api/masks/rules-document.ts';
import type { MaskRule, MaskRules, PlausibleKind, TableRules } from '../../api/masks/rules.ts';
import type { NeonRule } from '../../api/v2/masks/masks.ts';
import { StrataError } from '../../base/errors.ts';

const KEEP: MaskRule = { kind: 'keep' };

/** The names of the functions without arguments, after the prefix `fake_` or `dummy_`. */
const PLAUSIBLE: Readonly<Record<PlausibleKind, readonly string[]>> = {
  email: ['email', 'free_email', 'safe_email'],
  name: ['name'],
  first_name: ['first_name'],
  last_name: ['last_name'],
  username: ['username'],
  phone: ['phone_number', 'cell_number'],
  address: ['address', 'street_name'],
  city: ['city', 'city_name'],
  company: ['company', 'company_name'],
  url: [],
  ip: ['ip', 'ipv4'],
  text: ['word'],
};
/** The functions whose result only has to look like the original, which `hash` achieves. */
const HASHED = new Set([
  'dummy_uuidv4',
  'dummy_zip_code',
  'dummy_post_code',
  'fake_postcode',
  'random_zip',
  'fake_iban',
  'dummy_credit_card_number',
]);
/** The expression of "Random Unique Email" in Neon's console. */
const UNIQUE_EMAIL = /^pg_catalog\.concat\(\s*anon\.dummy_uuidv4\(\)\s*,\s*'@example\.com'\s*\)$/i;

/** Throws if the rule cannot be expressed, and names the reason. */
export function translateRule(rule: NeonRule): MaskRule {
  const { masking_function: call, masking_value: value, column_name: column } = rule;
  const reject = (problem: string): never => {
    throw new StrataError('bad-request', `cannot mask ${nameOf(rule)}: ${problem}`);
  };
  if ((call === undefined) === (value === undefined)) reject('specify either masking_function or masking_value');
  if (value !== undefined) {
    if (/^\s*null\s*$/i.test(value)) return { kind: 'null' };
    const [, quoted, dollars] = /^\s*(?:'((?:[^']|'')*)'|\$\$(.*)\$\$)\s*$/s.exec(value) ?? [];
    return { kind: 'constant', value: quoted?.replaceAll("''", "'") ?? dollars ?? value };
  }
  const expression = call!.trim();
  if (UNIQUE_EMAIL.test(expression)) return { kind: 'email' };
  const [, name = '', argument] = /^anon\.(\w+)\s*\(\s*"?([^"()]*?)"?\s*\)$/i.exec(expression) ?? [];
  const kind =
    argument === ''
      ? plausibleKind(name.toLowerCase())
      : argument === column
        ? kindOnColumn(name.toLowerCase())
        : undefined;
  if (kind !== undefined) return { kind };
  const unknown = /(?<![\w$])"?anon"?\s*\.\s*"?(\w+)/i.exec(expression)?.[1];
  if (unknown === undefined) return { kind: 'sql', expression };
  return reject(
    `this use of the function anon.${unknown} is not supported; use a masking_value, an SQL expression without ` +
      'anon functions, or a function that docs/reference/masking-rules.md lists',
  );
}

/** Returns rules for all columns of `tables`. Throws if a rule names a column that does not exist. */
export function completeRules(rules: readonly NeonRule[], tables: readonly InspectedTable[]): MaskRules {
  const keyOf = (each: NeonRule) => joinName([each.database_name, each.schema_name, each.table_name, each.column_name]);
  const given = new Map(rules.map((each) => [keyOf(each), translateRule(each)]));
  const columns = new Map(
    tables.flatMap(({ database, schema, name, columns: own }) =>
      own.map((column) => [joinName([database, schema, name, column.name]), column] as const),
    ),
  );
  const missing = rules.find((each) => !columns.has(keyOf(each)));
  if (missing !== undefined) {
    throw new StrataError(
      'conflict',
      `cannot mask ${nameOf(missing)}: the source has no such column; correct the rule`,
    );
  }
  const isMasked = (database: string, key: string, path: readonly string[] = []): boolean =>
    given.has(key) ||
    columns.get(key)!.references.some(({ schema, table, column }) => {
      const target = joinName([database, schema, table, column]);
      return !path.includes(target) && isMasked(database, target, [...path, key]);
    });
  const tableRules = ({ database, schema, name, columns: own }: InspectedTable): TableRules => ({
    schema,
    name,
    // A foreign key column that references a masked column gets no rule. With `keep`, it would be copied unmasked once
    // its constraint is dropped.
    columns: own.flatMap((column) => {
      const key = joinName([database, schema, name, column.name]);
      const rule = given.get(key) ?? (column.isGenerated || isMasked(database, key) ? undefined : KEEP);
      return rule === undefined ? [] : { name: column.name, rule };
    }),
  });
  const byDatabase = Map.groupBy(tables, ({ database }) => database);
  return { databases: Array.from(byDatabase, ([name, own]) => ({ name, tables: own.map(tableRules) })) };
}

function plausibleKind(name: string): PlausibleKind | 'hash' | undefined {
  if (HASHED.has(name)) return 'hash';
  const [, subject = ''] = /^(?:fake|dummy)_(\w+)$/.exec(name) ?? [];
  return (Object.keys(PLAUSIBLE) as PlausibleKind[]).find((kind) => PLAUSIBLE[kind].includes(subject));
}

/** Returns the mask for a function that takes the masked column as its only argument. */
function kindOnColumn(name: string): PlausibleKind | 'hash' | undefined {
  if (name === 'hash') return 'hash';
  return name.startsWith('pseudo_') ? plausibleKind(name.replace('pseudo_', 'fake_')) : undefined;
}

function nameOf(rule: NeonRule): string {
  return `column ${rule.schema_name}.${rule.table_name}.${rule.column_name} of database ${rule.database_name}`;
}
