/**
 * Recognizes a reference that has production's rows, however they got there. Seeds create only a few accounts, so a
 * reference that shares many people with the source is a copy of it. Invented people in the reference alone do no harm.
 */
import type { NamedPeople, SeedTable } from '../../api/masks/seeds.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { ending, kindOfName, PEOPLE, wordsOf } from '../core/column-names.ts';
import type { Digest } from '../core/seed-digests.ts';
import { nameOf } from '../plan/catalog.ts';

/** The number of shared people that is too many for any table, and for a table in which they are the majority. */
const [MANY, SOME] = [11, 5];
const SEARCHED_ROWS_MAX = 1_000_000;
const FOLDED = { isFolded: true };
const EMAIL = /[\w.+-]{1,64}@[\w-]{1,63}(?:\.[\w-]{1,63})*\.[a-z]{2}/i;
const PHONE = /(?:\d\D{0,2}){7}/;
/** Matches the tables that can also list things, as a chart of accounts does. */
const PEOPLE_OR_THINGS = ending('account profile client');
/** Matches the tables whose addresses are the organization's own. */
const SENDERS = ending('template setting department mailbox inbox queue');

/** Returns the columns that name several people, each with the digest of one cell for each person. */
export function namedPeople(table: Omit<SeedTable, 'rows'>, rows: readonly Cells[], digest: Digest): NamedPeople[] {
  const tableWords = wordsOf(table.name);
  const hasPeople = PEOPLE.test(tableWords) && !PEOPLE_OR_THINGS.test(tableWords);
  return table.columns.flatMap(({ name: column }, at) => {
    const words = wordsOf(column);
    const kind = kindOfName(tableWords, words) ?? '';
    const isName =
      ['first_name', 'last_name'].includes(kind) ||
      (kind === 'name' && hasPeople) ||
      (kind === 'username' && (hasPeople || words !== 'handle'));
    const personIn = (value: string): string => {
      const address = EMAIL.exec(value)?.[0];
      if (address === undefined) return isName || (kind === 'phone' && PHONE.test(value)) ? value.trim() : '';
      // Seeded texts name many addresses of one organization, so those count once for each domain.
      const isInProse = kind !== 'email' && /\s/.test(value.trim()) && !/^[[{]|>$/.test(value);
      return !hasPeople && (isInProse || SENDERS.test(tableWords)) ? address.slice(address.indexOf('@')) : address;
    };
    const people = new Map(rows.map((row) => [personIn(row[at] ?? ''), row[at]!]));
    people.delete('');
    return people.size < SOME ? [] : { column, digests: [...people.values()].map((value) => digest(FOLDED, value)) };
  });
}

/** `read` yields the source's column, and may stop after `limit` rows. */
export async function rejectRealPeople(
  table: SeedTable,
  { column, digests }: NamedPeople,
  digest: Digest,
  read: (limit: number) => AsyncIterable<Cells>,
): Promise<void> {
  const unseen = new Set(digests);
  let [sharedCount, rowCount] = [0, 0];
  for await (const [value] of read(digests.length < MANY ? 2 * MANY : SEARCHED_ROWS_MAX)) {
    rowCount++;
    if (unseen.delete(digest(FOLDED, value!))) sharedCount++;
  }
  if (sharedCount < MANY && (sharedCount < SOME || 2 * sharedCount <= rowCount)) return;
  throw new StrataError(
    'conflict',
    `cannot use the reference, because it shares ${sharedCount} people with the source in column ` +
      `${nameOf(table)}.${column}, and would keep their data: if it has production's rows, run only the migrations ` +
      'and seeds in a new project, and name that project; if these rows are seeds, delete them from the reference',
  );
}
