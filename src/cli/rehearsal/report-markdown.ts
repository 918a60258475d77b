/**
 * Formats the report of a rehearsal as a comment for GitHub or GitLab.
 *
 * Users' text appears only in code spans and code blocks, so it cannot become markup or a mention. It never starts a
 * line, where GitLab would run a quick action such as `/merge`. Error messages are left out, because they can quote
 * rows. Each section has a size limit, and together they stay below GitHub's limit of 65,536 characters.
 */
import type { RecordedStatement } from '../../api/v2/rehearsal/recordings.ts';
import { worstLock } from '../../api/v2/rehearsal/worst-lock.ts';
import { formatCount } from '../../base/format.ts';
import {
  type CheckedRehearsal,
  diffsOf,
  durationOf,
  failedStatements,
  findingsOf,
  oneLine,
  printableSql,
  shortSql,
  shownStatements,
  summaryOf,
  verdictOf,
  warningsOf,
} from './findings.ts';

/** The size limit of each of the five long sections. */
const SECTION_BYTES_MAX = 10_000;
const NOTES_BYTES_MAX = 4000;
const FINDINGS_MAX = 8;

export const UNFINISHED_MARKDOWN =
  '### Migration rehearsal failed\n\nIt ended without a report. See the log of the job.';

export function rehearsalMarkdown(rehearsal: CheckedRehearsal): string {
  const { branch, failures, notes, unjudged = [] } = rehearsal;
  const { shown: statements, notes: omissions } = shownStatements(rehearsal);
  const [failed, worst] = [failedStatements(rehearsal), worstLock(rehearsal)?.statement];
  // A size limit cuts off the end of the table, so the important statements come first.
  const rank = (each: RecordedStatement): number =>
    [failed.includes(each), each === worst, each.error, each.rewrites[0] ?? each.scans[0], true].findIndex(Boolean);
  const notable = statements.filter((statement) => cellOf(statement) !== '').sort((a, b) => rank(a) - rank(b));
  const alternatives = statements.flatMap(({ number, nonblocking_sql: steps }) =>
    steps ? [[`-- Instead of statement ${number}`, ...steps.map(printableSql)].join('\n')] : [],
  );
  const reasons = statements.flatMap(({ number, no_nonblocking_reason: reason }) =>
    reason === undefined ? [] : [`Statement ${number} has no alternative that does not block: ${code(reason)}`],
  );
  const all = table(['#', 'Statement', 'Duration'], statements.map(columnsOf));
  const kept = branch === undefined ? [] : [`The result is in database branch ${code(branch)}.`];
  return [
    `### Migration rehearsal ${verdictOf(rehearsal)}`,
    list([
      ...failures.map((failure) => `**${failure[0]!.toUpperCase()}${failure.slice(1)}.**`),
      ...failed.map(
        (each) => `Statement ${each.number} failed with SQLSTATE ${code(each.error!.code)}: ${code(shortSql(each))}`,
      ),
    ]),
    [...summaryOf(rehearsal, code), ...kept].join(' '),
    list(unjudged.map(code)),
    table(
      ['#', 'Statement', 'Duration', 'Effect'],
      notable.map((statement) => [...columnsOf(statement), cellOf(statement)]),
    ),
    alternatives.length > 0
      ? `#### Without blocking\n\nCommit each statement separately.\n\n${codeBlock(alternatives)}`
      : '',
    list([...omissions, ...warningsOf(rehearsal), ...notes.map(code), ...reasons]),
    ...diffsOf(rehearsal).map(([title, text]) => `#### ${title}\n\n${codeBlock(text.split('\n'))}`),
    statements.length > notable.length ? `<details><summary>All statements</summary>\n\n${all}\n\n</details>` : '',
  ]
    .filter((section) => section !== '')
    .join('\n\n');
}

function list(items: readonly string[]): string {
  return within(
    NOTES_BYTES_MAX,
    items.map((item) => `- ${item}`),
    '- ',
  ).join('\n');
}

function columnsOf(statement: RecordedStatement): string[] {
  return [String(statement.number), code(shortSql(statement)), durationOf(statement)];
}

function cellOf(statement: RecordedStatement): string {
  const findings = findingsOf(statement, code);
  return [
    ...(statement.error ? [`**failed** with SQLSTATE ${code(statement.error.code)}`] : []),
    ...findings.slice(0, FINDINGS_MAX),
    ...(findings.length > FINDINGS_MAX ? [`and ${findings.length - FINDINGS_MAX} more`] : []),
  ].join('<br>');
}

function table(header: readonly string[], rows: readonly (readonly string[])[]): string {
  if (rows.length === 0) return '';
  const line = (cells: readonly string[]) => `| ${cells.map((cell) => cell.replaceAll('|', '\\|')).join(' | ')} |`;
  return [line(header), line(header.map(() => '---')), ...within(SECTION_BYTES_MAX, rows.map(line), '\n')].join('\n');
}

function code(text: string): string {
  const line = oneLine(text);
  const fence = fenceFor(line, 1);
  return /^`|`$|^$/.test(line) ? `${fence} ${line} ${fence}` : `${fence}${line}${fence}`;
}

/**
 * Formats an indented, fenced code block. Markdown removes the fence's indentation from each line. A piece is shown
 * whole, or not at all.
 */
function codeBlock(pieces: readonly string[]): string {
  const lines = within(
    SECTION_BYTES_MAX,
    pieces.map((piece) => ` ${piece.replaceAll('\n', '\n ')}`),
    ' ',
  ).join('\n');
  const fence = fenceFor(lines, 3);
  return ` ${fence}text\n${lines}\n ${fence}`;
}

/** Returns a code fence that is longer than any run of backticks in `text`. */
function fenceFor(text: string, least: number): string {
  return '`'.repeat((text.match(/`+/g) ?? []).reduce((most, run) => Math.max(most, run.length + 1), least));
}

/** Returns the first lines that fit. If there are more, a last line that starts with `prefix` counts them. */
function within(bytesMax: number, lines: readonly string[], prefix: string): readonly string[] {
  let bytes = 0;
  const end = lines.findIndex((line) => (bytes += Buffer.byteLength(line) + 1) > bytesMax);
  return end < 0 ? lines : [...lines.slice(0, end), `${prefix}… and ${formatCount(lines.length - end, 'more line')}`];
}
