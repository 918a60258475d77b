/**
 * Recognizes the comment with which a file begins its reverse migration. To Postgres, that section is ordinary SQL.
 * Each tool has its own marker, so this file describes their common forms instead of listing them.
 */

const REVERSAL = /^(?:downs?|downgrade|undo|rollback|revert|reverse|backwards?)$/;
/** The words that can accompany a reversal in a heading. */
const FILLER = new Set([
  ...['migrate', 'migration', 'migrations', 'section', 'script', 'sql', 'statements', 'step', 'changes', 'the', 'this'],
  ...['begin', 'start', 'below', 'here', 'name', 'direction', 'goose', 'transaction', 'notransaction', 'true', 'false'],
]);
const MARKERS = [
  // A directive: `+goose Down`, `migrate:down`, Play's `!Downs` and MyBatis' `//@UNDO`.
  /^\W*(?:\+\w+\s+|[\w-]*:|[!@])(?:downs?|undo|rollback)\b/,
  // tern's separator, Alembic's offline mode, the first line of a Sqitch script, and a heading with a description.
  /create above \/ drop below|^\W*running downgrade\b|^\W*revert \S+ from pg\b/,
  /^\W*down(?: migration)?\s*(?:[:(]|-+ )/,
];

export function isDownMarker(comment: string): boolean {
  const line = comment.toLowerCase().replace(/\broll back\b/, 'rollback');
  if (MARKERS.some((marker) => marker.test(line))) return true;
  const words = (line.match(/\p{L}+/gu) ?? []).filter((word) => !FILLER.has(word));
  return words.length > 0 && words.every((word) => REVERSAL.test(word));
}
