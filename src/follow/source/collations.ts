/** Reads which collations a source uses, and compares them with the libraries of this platform. */
import type { IcuCollations } from '../../api/agent.ts';
import { isLocaleInstalled, libcVersion } from '../../base/process/locales.ts';

/** A collation, or the default collation of a database. */
export interface Collation {
  readonly name: string;
  /** `c` for libc, `i` for ICU, and `b` for the builtin provider. */
  readonly provider: string;
  /** The libc locales that it needs: LC_COLLATE and LC_CTYPE. */
  readonly locales: readonly string[];
  /** The version of the library with which its indexes were built. */
  readonly version: string | null;
}

export interface UsedCollation extends Collation {
  readonly oid: string;
  readonly isPredefined: boolean;
  readonly indexes: readonly string[];
}

export interface CollationProblems {
  readonly missing?: { readonly what: string; readonly fix: string };
  /** Describes the versions of the two libraries, if they differ. */
  readonly differs?: string;
}

/** The columns of a `Collation`, for the row `d` of pg_database. Some of them are new in Postgres 15. */
export const DATABASE_COLLATION = `datname AS name, ARRAY[datcollate, datctype] AS locales,
  coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') AS provider, to_jsonb(d) ->> 'datcollversion' AS version`;

/** pg_depend omits the built-in collations, such as `unicode`, so this also reads the columns. */
export const USED_COLLATIONS = `
  SELECT c.oid, collname AS name, collprovider AS provider, collversion AS version,
    CASE collprovider WHEN 'c' THEN ARRAY[collcollate, collctype] ELSE '{}' END AS locales,
    collnamespace = 'pg_catalog'::regnamespace AS "isPredefined",
    ARRAY(SELECT indexrelid::regclass::text FROM pg_index WHERE c.oid = ANY (indcollation) ORDER BY 1) AS indexes
  FROM pg_collation AS c
  WHERE collprovider IN ('c', 'i') AND collname NOT IN ('C', 'POSIX') AND c.oid IN (
    SELECT attcollation FROM pg_attribute WHERE NOT attisdropped
    UNION SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)
  ORDER BY collname`;

const SORTS_BY_CODE = /^(?:C|POSIX)(?:\.|$)/i;
const INSTALL = 'install it on every host that runs Strata (Debian: dpkg-reconfigure locales; elsewhere localedef)';

export async function compareCollation(
  { provider, locales, version }: Collation,
  icuCollations: () => Promise<IcuCollations>,
): Promise<CollationProblems> {
  const locale = [...new Set(locales)].find((each) => each !== 'C' && !isLocaleInstalled(each));
  const found = locale === undefined ? {} : { missing: { what: `the locale ${locale}`, fix: INSTALL } };
  if (provider === 'i') {
    const here = await icuCollations();
    const root = here['und-x-icu'];
    if (root === undefined)
      return { missing: { what: 'the ICU library', fix: 'use a build with ICU ("strata builds")' } };
    if (version !== null && Object.values(here).includes(version)) return found;
    return { ...found, differs: `the ICU collator ${version ?? 'of an unknown version'}, and Strata has ${root}` };
  }
  if (provider !== 'c' || SORTS_BY_CODE.test(locales[0]!) || (version ?? undefined) === libcVersion()) return found;
  const there = version === null ? 'a C library of an unknown version' : `glibc ${version}`;
  return { ...found, differs: `${there}, and this machine has ${libcVersion() ?? 'another library'}` };
}
