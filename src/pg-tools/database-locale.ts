/**
 * Creates a database with the encoding and locale of another, or the closest that the server supports, and reports the
 * differences.
 *
 * A locale's name and version do not determine its sort order: en_US differs between glibc and musl, and changed in
 * glibc 2.28. Both databases therefore sort and case-fold the same sample strings, and the results are compared.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import { type DatabaseForm, type DatabaseProperties, propertiesOf } from './database-properties.ts';

/**
 * Returns the given encoding and locale, followed by fallbacks for servers that lack that locale, best first. The last
 * fallback is available everywhere. The encoding never changes, because the data is stored in it.
 */
export function nearestForms(form: DatabaseForm): DatabaseForm[] {
  const { encoding, provider, collate, ctype, locale, icuRules } = form;
  const own: DatabaseForm = {
    ...{ encoding, provider, collate, ctype },
    ...(locale === undefined ? {} : { locale }),
    ...(icuRules === undefined ? {} : { icuRules }),
  };
  const plain = { encoding, collate: 'C', ctype: encoding === 'UTF8' ? 'C.UTF-8' : 'C' };
  // A libc locale name, such as de_DE.UTF-8@euro, begins with a language and a country.
  const language = /^[a-z]{2,3}(?:[_-][A-Z]{2})?(?![A-Za-z])/.exec(collate)?.[0].replace('_', '-');
  // Windows spells the language out. ICU's root locale is closer to it than the order of code points.
  const icuLocale = provider === 'icu' ? locale : (language ?? (/^[A-Z][a-z]+[_ ]/.test(collate) ? 'und' : undefined));
  return [
    own,
    ...(provider === 'icu' ? [{ ...own, ...plain }] : []),
    ...(icuLocale === undefined ? [] : [{ ...plain, provider: 'icu', locale: icuLocale } as const]),
    { ...plain, provider: 'builtin', locale: 'C.UTF-8' },
    { ...plain, provider: 'libc' },
  ];
}

/** Builds a CREATE DATABASE from template0, the only template that can be copied with another encoding and locale. */
export function createDatabaseSql(name: string, form: DatabaseForm): string {
  const { encoding, provider, collate, ctype, locale, icuRules } = form;
  const options = [
    `ENCODING ${escapeLiteral(encoding)}`,
    `LOCALE_PROVIDER ${provider}`,
    `LC_COLLATE ${escapeLiteral(collate)}`,
    `LC_CTYPE ${escapeLiteral(ctype)}`,
    ...(locale === undefined ? [] : [`${provider}_LOCALE ${escapeLiteral(locale)}`]),
    ...(icuRules === undefined ? [] : [`ICU_RULES ${escapeLiteral(icuRules)}`]),
  ];
  return `CREATE DATABASE ${escapeIdentifier(name)} TEMPLATE template0 ${options.join(' ')}`;
}

export interface EmptyDatabase {
  readonly name: string;
  /**
   * Runs `use` with a connection to `database`, which can be any database on the same server as this empty database.
   * The connection logs in as the owner of the empty database.
   */
  readonly connect: <T>(database: string, use: (client: Client) => Promise<T>) => Promise<T>;
}

/**
 * Recreates an empty database with the encoding and locale of an import's source. If the server lacks that locale, uses
 * one with the same sort order and case folding, or else the closest one. Returns the new database's properties.
 */
export async function recreateLike(source: DatabaseProperties, database: EmptyDatabase): Promise<DatabaseProperties> {
  return (await recreate(source, database, (made) => isAlike(source, made))).made;
}

/**
 * Like `recreateLike`, for the target of an import. A dump file has only the name of its locale, so no other locale is
 * known to be alike. `substitution` describes a replacement that can change the results of queries.
 */
export async function recreateForImport(
  source: DatabaseForm | DatabaseProperties,
  database: EmptyDatabase,
): Promise<{ made: DatabaseProperties; substitution?: string }> {
  const isKnown = 'order' in source;
  const isSame = (made: DatabaseProperties): boolean => isKnown && isAlike(source, made);
  const { made, isOwn } = await recreate(source, database, (each) => !isKnown || isSame(each));
  if (isOwn || isSame(made)) return { made };
  const substitution =
    `the source uses ${describeForm(source)}, which the platform lacks, so the database gets ${describeForm(made)}: ` +
    'ORDER BY, range conditions, upper() and lower() can return other results';
  return { made, substitution };
}

/** Uses the first form whose result `fits`, or else the first that exists. `isOwn` is true for the source's own. */
async function recreate(
  source: DatabaseForm,
  { name, connect }: EmptyDatabase,
  fits: (made: DatabaseProperties) => boolean,
): Promise<{ made: DatabaseProperties; isOwn: boolean }> {
  const inspect = (): Promise<DatabaseProperties> => connect(name, propertiesOf);
  const asItIs = await inspect();
  if (describeForm(asItIs) === describeForm(source)) return { made: asItIs, isOwn: true };
  return connect('postgres', async (client) => {
    const replace = async (form: DatabaseForm): Promise<void> => {
      await client.query(`DROP DATABASE IF EXISTS ${escapeIdentifier(name)}`);
      await client.query(createDatabaseSql(name, form));
    };
    const forms = nearestForms(source);
    let nearest: DatabaseForm | undefined;
    let refusal: unknown;
    for (const form of forms) {
      try {
        await replace(form);
      } catch (error) {
        if (!(error instanceof DatabaseError)) throw error;
        // This server lacks the locale or its provider, or does not support it with this encoding. Try creating the
        // database with the next closest locale.
        refusal = error;
        continue;
      }
      const made = await inspect();
      if (fits(made)) return { made, isOwn: form === forms[0] };
      nearest ??= form;
    }
    if (nearest === undefined) throw refusal;
    await replace(nearest);
    return { made: await inspect(), isOwn: nearest === forms[0] };
  });
}

/**
 * Describes a database's encoding and locale, for display and comparison. LC_COLLATE is included only for the libc
 * provider, because others do not use it.
 */
function describeForm({ encoding, provider, collate, ctype, locale, icuRules }: DatabaseForm): string {
  const name = provider === 'libc' ? collate : `${provider} ${locale}`;
  const letters = ctype === name ? '' : ` (LC_CTYPE ${ctype})`;
  return `${encoding} with ${name}${letters}${icuRules === undefined ? '' : ` and rules ${JSON.stringify(icuRules)}`}`;
}

/**
 * Returns messages for the user on how sorting and case folding differ between the source database (`there`) and its
 * imported copy (`here`). They include the consequences, and what the user can do.
 */
export function textDifferences(there: DatabaseProperties, here: DatabaseProperties): string[] {
  const [formThere, formHere] = [describeForm(there), describeForm(here)];
  const swapped = firstSwapped(there, here);
  const folded = firstFolded(there, here);
  const notes: string[] = [];
  if (formThere !== formHere) {
    const isLocaleMissing = there.provider === 'libc' && there.collate !== here.collate;
    const install = `install the locale ${there.collate} on this machine`;
    const advice = `; to match the source, ${install} and import into a new project`;
    const isSame = swapped === undefined && folded === undefined;
    notes.push(
      `the database uses ${formHere}, but the source uses ` +
        `${formThere}${isSame ? ': sort order and case folding are the same' : isLocaleMissing ? advice : ''}`,
    );
  }
  if (swapped !== undefined) {
    notes.push(
      `the sort order differs (${swapped.join(' sorts before ')} in the source, but after it here): ` +
        'ORDER BY and range conditions may return different results',
    );
  }
  if (folded !== undefined) {
    notes.push(
      `upper() or lower() of ${folded} differs from the source: ILIKE, citext and unique indexes on lower() may ` +
        'treat different strings as equal',
    );
  }
  return notes;
}

function isAlike(there: DatabaseProperties, here: DatabaseProperties): boolean {
  return firstSwapped(there, here) === undefined && firstFolded(there, here) === undefined;
}

/**
 * Returns two strings that the databases sort in opposite order, preferring common letters. Undefined if the order is
 * the same.
 */
function firstSwapped(there: DatabaseProperties, here: DatabaseProperties): [string, string] | undefined {
  const isCommon = commonCharacters(there, here);
  const isLetter = (n: number): boolean => n % 2 === 0 && /^[A-Za-zÀ-öø-ÿ]$/.test(String.fromCodePoint(n / 2));
  const isAscii = (n: number): boolean => n < 256;
  for (const isWanted of [isLetter, isAscii, () => true]) {
    const [a, b] = [there, here].map(({ order }) => order.filter((n) => isCommon(Math.floor(n / 2)) && isWanted(n)));
    const i = a!.findIndex((number, at) => number !== b![at]);
    if (i !== -1) return [textOf(there, a![i]!), textOf(there, b![i]!)];
  }
  return undefined;
}

function firstFolded(there: DatabaseProperties, here: DatabaseProperties): string | undefined {
  const isCommon = commonCharacters(there, here);
  const known = new Set(here.folding);
  const line = there.folding.find((each) => isCommon(Number.parseInt(each, 10)) && !known.has(each));
  return line === undefined ? undefined : textOf(there, 2 * Number.parseInt(line, 10));
}

/**
 * Returns a predicate that tells whether a character code stands for the same character in both databases. If their
 * encodings differ, that is true only for ASCII.
 */
function commonCharacters(a: DatabaseProperties, b: DatabaseProperties): (code: number) => boolean {
  return a.encoding === b.encoding ? () => true : (code) => code < 127;
}

/** Returns the collation test string that a number in a database's sort order (`order`) stands for. */
function textOf({ encoding }: DatabaseProperties, number: number): string {
  const code = Math.floor(number / 2);
  const character = encoding === 'UTF8' || code < 127 ? String.fromCodePoint(code) : `chr(${code})`;
  return JSON.stringify(number % 2 === 0 ? character : `a${character}b`);
}
