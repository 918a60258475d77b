/**
 * Puts the values of a reference back into masked rows. It reads the original cells beside the masked ones, and the
 * result for a row depends on that row alone. A refresh therefore finds an old row by masking it again.
 *
 * Invariant: an original reaches the result only if its digest is in the same column of the reference.
 */
import { hasSeedChoice, type MaskRule } from '../../api/masks/rules.ts';
import { WITHHELD_CELL } from '../../api/masks/seeds.ts';
import { type ColumnPlan, originalOf, type TableSeeds } from '../plan/mask-plan.ts';
import { isComputed, valueMask } from '../values/value-mask.ts';
import { accountRows, credentialCells } from './credential-cells.ts';
import { digestWith, isDigest, isNatural, positionsOf, rowsByKey, snakeCase } from '../core/seed-digests.ts';
import { isNoCredential, isPersonal, yields } from '../plan/seed-plan.ts';

/** Reads masked rows with these columns, in batches of whole lines in COPY's text format. */
type Read = (columns: readonly ColumnPlan[]) => AsyncGenerator<Buffer>;
/** Returns the position at which a column is read, and adds the column if it is not read yet. */
type Slot = (plan: ColumnPlan) => number;
/** Changes the fields of a row in place. */
type Step = (fields: string[]) => void;

const NULL = '\\N';
const ESCAPES: Readonly<Record<string, string>> = { b: '\b', f: '\f', n: '\n', r: '\r', t: '\t', v: '\v' };
const ESCAPED: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t', '\\': '\\\\' };
/** Matches a text that could be a password, unlike a sentence or a document. */
const SINGLE_WORD = /^[^\s[{]\S*$/;
/** A boolean or a digit is too short for a password. */
const SWITCH_LENGTH_MAX = 3;
const HANDLE = /^(login|user_?name|e?_?mail)$/;

export function withSeedValues(columns: readonly ColumnPlan[], secret: string, read: Read): AsyncGenerator<Buffer> {
  const seeds = columns.find((each) => each.seeds !== undefined)?.seeds;
  return seeds === undefined ? read(columns) : seededRows(seeds, columns, secret, read);
}

async function* seededRows(seeds: TableSeeds, columns: readonly ColumnPlan[], secret: string, read: Read) {
  const all = [...columns];
  const slot: Slot = (plan) => {
    const isSame = ({ column, rule, select }: ColumnPlan): boolean =>
      column === plan.column && select === plan.select && rule.kind === plan.rule.kind;
    return all.some(isSame) ? all.findIndex(isSame) : all.push(plan) - 1;
  };
  const steps = [
    ...keepByValue(seeds, slot, secret),
    ...(seeds.byRow.length > 0 ? [keepByRow(seeds, slot, secret)] : []),
  ];
  for await (const batch of read(all)) {
    let text = '';
    for (const line of batch.toString().split('\n').slice(0, -1)) {
      const fields = line.split('\t');
      for (const step of steps) step(fields);
      fields.length = columns.length;
      text += `${fields.join('\t')}\n`;
    }
    yield Buffer.from(text);
  }
}

function keepByValue({ byValue, salt }: TableSeeds, slot: Slot, secret: string): Step[] {
  const digest = digestWith(salt);
  return [...byValue].map(([plan, values]) => {
    const [from, to] = [slot(originalOf(plan.column)), slot(plan)];
    const isSeed = (field: string): boolean => values.digests.has(digest(values, valueOf(field)));
    const walk = walker([plan], slot, secret, values.digests.size);
    return (fields) => {
      if (isSeed(fields[from]!)) fields[to] = fields[from]!;
      else walk(fields, () => isSeed(fields[to]!));
    };
  });
}

/**
 * A row is a seed row if one of its keys is. A natural key counts before an ID. One key alone can be a coincidence, so
 * a personal column needs more evidence: the ID together with a natural key or login, or else that nothing differs.
 * A column with `unless_seed` can have so few values that an equal one proves nothing. It needs the same evidence in a
 * table of people, and elsewhere a natural key or the same references.
 */
function keepByRow(seeds: TableSeeds, slot: Slot, secret: string): Step {
  const { seed, columns, byRow, isOfPeople, switchesOnly, salt } = seeds;
  const digest = digestWith(salt);
  const findCredentials = credentialCells(seed);
  const isOfAccount = accountRows(seed);
  const originals = columns.map(({ column }) => slot(originalOf(column)));
  const digestAt = (fields: readonly string[], slots: readonly number[], at: number): string =>
    digest(seed.columns[at]!, valueOf(fields[slots[at]!]!));
  const kept = byRow.map((plan) => {
    const [at] = positionsOf(seed, [plan.column.name]) as [number];
    const guard = plan.rule.kind === 'cases' ? { ...originalOf(plan.column), select: yieldsSql(plan.rule) } : undefined;
    return {
      plan,
      at,
      to: slot(plan),
      isPersonal: isPersonal(plan),
      isUnknown: !isNoCredential(plan),
      isChosen: hasSeedChoice(plan.rule),
      guard: guard && slot(guard),
    };
  });
  const results = columns.map(({ column, plan }) => slot(plan?.column.isUnique ? plan : originalOf(column)));
  const keyOf = (positions: readonly number[]) => {
    const rows = rowsByKey(seed, positions);
    const masked = kept.filter(({ at, plan }) => positions.includes(at) && plan.column.isUnique);
    return {
      ...{ positions, isNatural: isNatural(seed, positions), masked },
      find: (fields: readonly string[], slots: readonly number[]) =>
        rows.get(positions.map((at) => digestAt(fields, slots, at)).join()),
      walk: walker(
        masked.map(({ plan }) => plan),
        slot,
        secret,
        rows.size,
      ),
    };
  };
  const keys = seed.keys.map((key) => keyOf(positionsOf(seed, key)));
  const isInKey = (at: number): boolean => keys.some(({ positions }) => positions.includes(at));
  // A partial index, or one that only the source has, identifies no row, but its values must stay distinct too.
  const distinct = [...keys, ...kept.filter(({ at }) => !isInKey(at)).map(({ at }) => keyOf([at]))].filter(
    ({ masked }) => masked.length > 0,
  );
  const where = (test: (each: (typeof columns)[number], at: number) => boolean): number[] =>
    columns.flatMap((each, at) => (test(each, at) ? at : []));
  const handles = where(
    ({ column, plan }) => HANDLE.test(snakeCase(column.name)) || ['email', 'username'].includes(plan?.rule.kind ?? ''),
  );
  const telling = where(({ plan }, at) => {
    const { kind } = seed.columns[at]!;
    return kind === 'text' || (kind !== 'time' && plan !== undefined && plan.rule.kind !== 'keep' && !isInKey(at));
  });
  const references = where(({ column }) => column.references.length > 0 || /_(u?id|by)$/.test(snakeCase(column.name)));
  const hasId = keys.some((key) => !key.isNatural);

  /** Returns the positions of the cells that it has kept. */
  const keep = (fields: string[]): number[] => {
    const found = keys.map((key) => key.find(fields, originals));
    const [natural, byId] = [true, false].map((wanted) => found.find((row, k) => row && keys[k]!.isNatural === wanted));
    const row = natural ?? byId;
    if (row === undefined) return [];
    const isEqual = (at: number): boolean => row[at] === digestAt(fields, originals, at);
    const isFilled = (at: number): boolean => isDigest(row[at]!) && fields[originals[at]!]!.trim() !== '';
    const isCertain =
      (row === byId && (row === natural || handles.some((at) => isFilled(at) && isEqual(at)))) ||
      telling.every((at) => row[at] === WITHHELD_CELL || isEqual(at));
    const cells = originals.map((from) => valueOf(fields[from]!));
    const [isCredential, hasAccount] = [findCredentials(cells), isOfAccount(cells)];
    const isSameRow = isOfPeople ? isCertain : natural !== undefined || references.every(isEqual);
    return kept.flatMap(({ plan, at, to, isPersonal, isUnknown, isChosen, guard }) => {
      const isKey = keys.some(({ positions }, k) => found[k] !== undefined && positions.includes(at));
      // Keeping a part of a key that is no seed's could make the key equal to another row's masked key.
      const isSeed = isKey || (isEqual(at) && !(isInKey(at) && plan.column.isUnique));
      if (!isSeed || isCredential[at]! || (guard !== undefined && fields[guard] !== 't')) return [];
      if (isChosen && !isSameRow) return [];
      const cell = cells[at] ?? '';
      const mayBePassword =
        switchesOnly.includes(plan) || (hasAccount && isUnknown && !isInKey(at) && SINGLE_WORD.test(cell));
      if (mayBePassword && !(isChosen && (plan.column.isEnum || cell.length <= SWITCH_LENGTH_MAX))) return [];
      if (isPersonal && !isCertain && (hasId || !isKey)) return [];
      fields[to] = fields[originals[at]!]!;
      return at;
    });
  };
  return (fields) => {
    const positions = keep(fields);
    for (const { masked, find, walk } of distinct) {
      if (!masked.some(({ at }) => positions.includes(at))) walk(fields, () => find(fields, results) !== undefined);
    }
  };
}

/**
 * Masks fields again while they equal those of a seed row. A one-to-one mask thereby stays one to one among the other
 * values ("cycle walking"), and takes at most one step for each seed.
 */
function walker(plans: readonly ColumnPlan[], slot: Slot, secret: string, stepsMax: number) {
  const masks = plans.flatMap((plan) =>
    isComputed(plan.rule) ? { to: slot(plan), mask: valueMask(plan.rule, plan.shape, secret) } : [],
  );
  return (fields: string[], isTaken: () => boolean): void => {
    for (let step = 0; step < stepsMax && masks.length > 0 && isTaken(); step++) {
      const before = masks.map(({ to }) => fields[to]);
      for (const { to, mask } of masks) {
        const value = valueOf(fields[to]!);
        if (value !== null) fields[to] = mask(value).replace(/[\n\r\t\\]/g, (character) => ESCAPED[character]!);
      }
      // An empty text is its own mask, and any number of rows can have it.
      if (masks.every(({ to }, at) => fields[to] === before[at])) return;
    }
  };
}

/** Returns SQL for whether the case that applies to a row lets a seed value through. */
function yieldsSql(rule: MaskRule): string {
  if (rule.kind !== 'cases') return String(yields(rule));
  const cases = rule.cases.map((each) => `WHEN (${each.when}\n) THEN ${yieldsSql(each.rule)}`);
  return `CASE ${cases.join(' ')} ELSE ${yieldsSql(rule.otherwise)} END`;
}

function valueOf(field: string): string | null {
  if (!field.includes('\\')) return field;
  return field === NULL ? null : field.replace(/\\(.)/g, (_, letter: string) => ESCAPES[letter] ?? letter);
}
