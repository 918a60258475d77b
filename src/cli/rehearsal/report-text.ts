/** Formats the report of a rehearsal for a terminal. */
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

export function rehearsalText(rehearsal: CheckedRehearsal): string {
  const { shown, notes } = shownStatements(rehearsal);
  const width = String(rehearsal.statement_count).length;
  const durationWidth = Math.max(0, ...shown.map((statement) => durationOf(statement).length));
  const statements = shown.flatMap((statement) => {
    const { number, error, nonblocking_sql: steps, no_nonblocking_reason: reason } = statement;
    const details = [...findingsOf(statement, oneLine), ...(error ? [`failed: ${oneLine(error.message)}`] : [])];
    const advice = steps ? ['to avoid that, commit each of these separately:', ...steps.map(indentedSql)] : [];
    if (reason !== undefined) advice.push(`no alternative is shown, because ${oneLine(reason)}`);
    return [
      `${String(number).padStart(width)}  ${durationOf(statement).padEnd(durationWidth)}  ${shortSql(statement)}`,
      ...[...details.map((detail) => `! ${detail}`), ...advice].map((line) => ''.padStart(width + 2) + line),
    ];
  });
  const verdict = [
    `The rehearsal ${verdictOf(rehearsal)}.`,
    ...rehearsal.failures.map((failure) => `! ${oneLine(failure)}`),
    ...failedStatements(rehearsal).map(({ number, error }) => `Statement ${number} failed: ${oneLine(error!.message)}`),
    ...summaryOf(rehearsal, oneLine),
    ...(rehearsal.unjudged ?? []).map(oneLine),
  ];
  const remarks = [
    ...notes,
    ...warningsOf(rehearsal),
    ...rehearsal.notes.map(oneLine),
    ...(rehearsal.branch === undefined ? [] : [`Branch ${oneLine(rehearsal.branch)} was kept.`]),
  ];
  const sections = [verdict, statements, ...diffsOf(rehearsal).map(([title, text]) => [`${title}:`, text]), remarks];
  return sections.flatMap((lines) => (lines.length === 0 ? [] : [lines.join('\n')])).join('\n\n');
}

function indentedSql(sql: string): string {
  return `  ${printableSql(sql)}`;
}
