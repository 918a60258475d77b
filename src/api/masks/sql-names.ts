/** Finds the names in the SQL of a masking rule. The words of constants, comments and casts are no names. */

export interface SqlName {
  /** As in the catalog: without quotes, or else in lower case. */
  readonly name: string;
  readonly isQuoted: boolean;
  /** The `(` of a call, the `.` of a qualifier, or an empty string. */
  readonly next: string;
}

const WORD = String.raw`[\w$\x80-\uffff]`;
const TOKEN = new RegExp(
  [
    // A constant in E'' can continue on the next line, and comments can be nested.
    String.raw`(?<unusual>/\*|[uU]&['"]|[eE]'(?:[^'\\]|\\.|'')*'\s*(?:--|\n\s*'))`,
    String.raw`[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|(?<tag>\$(?:[A-Za-z_]\w*)?\$).*?\k<tag>|--[^\n\r]*`,
    String.raw`::\s*\w+|\d+(?!${WORD})`,
    String.raw`(?:"(?<quoted>(?:[^"]|"")*)"|(?<plain>${WORD}+))(?=\s*(?<next>[(.]?))`,
  ].join('|'),
  'gs',
);

/** Returns undefined if the SQL has a token that changes how quotes are read. */
export function namesIn(sql: string): SqlName[] | undefined {
  const names: SqlName[] = [];
  for (const { groups } of sql.matchAll(TOKEN)) {
    const { unusual, quoted, plain, next = '' } = groups!;
    if (unusual !== undefined || plain?.startsWith('$') === true) return undefined;
    const name = plain?.replace(/[A-Z]/g, (letter) => letter.toLowerCase()) ?? quoted?.replaceAll('""', '"');
    if (name !== undefined) names.push({ name, isQuoted: quoted !== undefined, next });
  }
  return names;
}
