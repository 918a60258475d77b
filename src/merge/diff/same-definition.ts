/**
 * Compares definitions that Postgres printed. An object that is created from a printed definition does not always print
 * the same way again. The target's copy of a merged object can therefore differ textually from the source's.
 */

/** The attributes of schema objects whose values Postgres prints from an expression tree. */
export const PRINTED_ATTRIBUTES: ReadonlySet<string> = new Set([
  ...['def', 'expr', 'default', 'generatedExpr', 'usingExpr', 'checkExpr', 'where', 'partitionKey', 'argSignature'],
]);

/**
 * A part of a parsed SQL definition: one token, or a group in parentheses or brackets. A group includes its opening and
 * closing token.
 */
type Part = string | readonly Part[];

const NAME = '(?:"(?:[^"]|"")+"|[\\w$\\u0080-\\uffff]+)';
const TYPE = `${NAME}(?:\\.${NAME})?(?: varying| precision)?(?:\\([^()]*\\))?(?: with(?:out)? time zone)?(?:\\[\\])*`;
const TOKEN = new RegExp(`'(?:[^']|'')*'|(\\$\\w*\\$).*?\\1|::${TYPE}|${NAME}|, |.`, 'gs');

/**
 * Returns the text as Postgres would print it after parsing it again. Equal results have the same meaning. The parser
 * changes two forms:
 *
 * - `(ARRAY[a, b])::text[]`, as from `varchar IN (a, b)`, becomes `ARRAY[(a)::text, (b)::text]`.
 * - `((a AND b) AND c)`, as from `BETWEEN`, becomes `(a AND b AND c)`. The same applies to OR.
 */
export function stableDefinition(text: string): string {
  const open: Part[][] = [[]];
  for (const token of text.match(TOKEN) ?? []) {
    if (token === '(' || token === '[') open.push([]);
    const parts = open.at(-1)!;
    const array = /^::.*\[\]$/.test(token) ? elementsOf(parts.at(-1)) : undefined;
    if (array === undefined) parts.push(token);
    else parts.splice(-1, 1, `ARRAY[${array.map((each) => `(${each})${token.slice(0, -2)}`).join(', ')}]`);
    if ((token === ')' || token === ']') && open.length > 1) open.at(-2)!.push(flattened(open.pop()!));
  }
  return textOf(open);
}

/**
 * Returns true if two definitions differ only in casts, parentheses, spaces and the quotes of constants. Postgres
 * changes those when it rebuilds a constraint or an index for a new column type. Such definitions can still differ in
 * meaning.
 */
export function isSimilarDefinition(first: string, second: string): boolean {
  return first === second || outlineOf(first) === outlineOf(second);
}

/**
 * Splits a definition at the spaces and commas outside parentheses. If one pair of parentheses encloses the whole text,
 * splits its contents.
 */
export function piecesOf(text: string): string[] {
  const pieces = [''];
  let depth = 0;
  let outerTokenCount = 0;
  for (const token of text.match(TOKEN) ?? []) {
    if (depth === 0) outerTokenCount++;
    if (token === '(' || token === '[') depth++;
    if (token === ')' || token === ']') depth--;
    pieces.push(depth === 0 && /^[\s,;]/.test(token) ? '' : pieces.pop() + token);
  }
  return outerTokenCount === 1 && text.startsWith('(') ? [text.slice(1, -1)] : pieces.filter((piece) => piece !== '');
}

/**
 * Returns the elements of a parsed SQL expression of the form `(ARRAY[…])`. Returns undefined if `part` has any other
 * form.
 */
function elementsOf(part: Part | undefined): string[] | undefined {
  const [opening, word, list, closing] = typeof part === 'object' ? part : [];
  if (opening !== '(' || word !== 'ARRAY' || closing !== ')' || typeof list !== 'object' || list[0] !== '[') return;
  const elements = [''];
  for (const each of list.slice(1, -1)) elements.push(each === ', ' ? '' : elements.pop() + textOf(each));
  return elements;
}

function flattened(group: readonly Part[]): Part {
  const [opening, first, , operator] = group;
  const isNested = opening === '(' && (operator === 'AND' || operator === 'OR') && typeof first === 'object';
  return isNested && first.includes(operator) ? [...first.slice(0, -1), ...group.slice(2)] : group;
}

function textOf(part: Part): string {
  return typeof part === 'string' ? part : part.map(textOf).join('');
}

function outlineOf(text: string): string {
  const tokens = (text.match(TOKEN) ?? []).filter((token) => !/^(?:::|[\s()])/.test(token));
  return tokens.map((token) => (token.startsWith("'") ? token.slice(1, -1) : token)).join('');
}
