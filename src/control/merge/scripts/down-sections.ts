/**
 * Recognizes the comment with which a file begins its reverse migration. To Postgres, that section is ordinary SQL.
 * Each tool and each team has its own marker, so this file describes their common forms instead of listing them.
 */

/** A `directive` is a tool's. A `heading` is a person's, and at the top of a file only describes that file. */
export type SectionMarker = 'up' | 'directive' | 'heading';

const LINE_LENGTH_MAX = 300;
const REVERSAL = '(?:downs?|downgrade|undo|rollback|revert|reverse|reversal|backwards?)';
const SECTION = '(?:migrations?|section|script|sql|statements?|steps?|part|plan|procedure|instructions|commands?)';
/** The words that can accompany the direction in a heading. */
const FILLER = new RegExp(
  `\\b(?:${SECTION}|migrate|changes?|the|this|it|to|for|on|of|how|manual|run|begin|start|above|below|here|name|` +
    'direction|goose|transaction|notransaction|true|false|v)\\b',
  'g',
);
const DIRECTIVES = [
  // `+goose Down`, `migrate:down`, Play's `!Downs` and MyBatis' `//@UNDO`.
  /^\W*(?:\+\w+\s+|[\w-]*:|[!@])(?:downs?|undo|rollback)\b/,
  // tern's separator, Alembic's offline mode, and the first line of a Sqitch script.
  /create above \/ drop below|^\W*running downgrade\b|^\W*revert \S+ from pg\b/,
];
/** A comment that could be a heading counts as one, because its author can reword it. */
const HEADINGS = [
  // Django's comments, such as `Create model Rollback`, only name an object.
  /^(?!\W*(?:create|add|alter|remove|delete|rename) ).*\brollback\b/,
  /^[\W\d]*(?:undo(?:es)?|reverts?|downgrade|down (?:for|of|\w+_\w+))\b|['"]down['"]/,
  new RegExp(`^[\\W\\d]*(?:to ${REVERSAL}|${REVERSAL} ${SECTION})\\b|\\bto (?:undo|revert)\\b`),
  // The name of a file, as where several were concatenated.
  new RegExp(`(?:\\b|_)${REVERSAL}\\.sql\\b|\\b${REVERSAL}/\\S+\\.sql\\b|\\bu[\\d._]+__\\S+\\.sql\\b`),
  // A tool's name, as in `rambler down`, but no verb.
  /^\W*(?!(?:round|scale|count|drill|slow|narrow|trim|mark|move|push|shift)\w* )[\w-]+ down\W*$/,
];
const STATEMENT = /(?:alter|create|drop|delete|insert|update|truncate|grant|revoke|select|call)\s/.source;
/** These comments contain the rollback, as Liquibase's do, or say that it is elsewhere. */
const NOTE = new RegExp(
  `^\\W*(?:to )?(?:rollback|undo|revert)(?:(?: \\w+)?:)?\\s+` +
    `(?:${STATEMENT}.*;|(?:see|none|no|not (?:needed|required|possible)|n/a|is|empty)\\b)|^--rollback \\w`,
);
const INDENTED_STATEMENT = new RegExp(`^\\s*(?:--|\\*)?\\s{2,}${STATEMENT}.*;`, 'i');
const UP = /^\W*(?:\+\w+\s+|[\w-]*:\s*|migrat\w+ )?(?:ups?|upgrade|forwards?)(?: migration)?\s*(?:\W*$|[:(]|for )/;

/** `next` is the following line of the comments, if there is one. */
export function markerOf(comment: string, next = ''): SectionMarker | undefined {
  const line = comment
    .slice(0, LINE_LENGTH_MAX)
    .toLowerCase()
    .replace(/\broll(?:ing|ed|s)?[ -]back\b/, 'rollback');
  if (DIRECTIVES.some((directive) => directive.test(line))) return 'directive';
  if (NOTE.test(line) || (/:\s*$/.test(line) && !/\bdown\b/.test(line) && INDENTED_STATEMENT.test(next))) {
    return undefined;
  }
  if (HEADINGS.some((heading) => heading.test(line)) || line.split(/[:,()[\]]|\s-+\s/).some(isOnlyReversal)) {
    return 'heading';
  }
  return UP.test(line) || /[._]up\.sql\b/.test(line) ? 'up' : undefined;
}

function isOnlyReversal(phrase: string): boolean {
  const words = (phrase.match(/\p{L}+/gu) ?? []).join(' ').replaceAll(FILLER, '');
  return new RegExp(`^(?: *${REVERSAL})+ *$`).test(words);
}
