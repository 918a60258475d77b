/** The parts of an upgrade's notes that several services need. */

const NAMES_MAX = 10;

/** Ends the note on a new ICU version, which is dropped if the upgrade rebuilds the indexes itself. */
export const REINDEX_FOR_ICU = 'REINDEX every index that uses an ICU collation';

/** Lists the first names, and counts the others. */
export function listed(names: readonly string[]): string {
  const more = names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : '';
  return names.slice(0, NAMES_MAX).join(', ') + more;
}
