/** The output that `strata recover` and `strata cluster recover` share. */
import type { RecoveryReport } from '../../api/recovery/report.ts';
import { formatFields, formatTable } from '../../base/format.ts';

export function reportText(report: RecoveryReport): string {
  const extensions = report.extensions.map(({ name, pg_version: major }) => `${name} (Postgres ${major})`);
  return [
    formatTable(
      ['PROJECT', 'BRANCH', 'LAST COMMIT', 'WAL UPLOADED UNTIL', 'LSN'],
      report.branches.map((each) => [
        each.project_name,
        each.name,
        each.last_commit_at ?? '-',
        each.recovered_to ?? '-',
        each.lsn ?? '-',
      ]),
    ),
    formatFields([
      ['last metadata change', report.metadata_changed_at],
      ['Postgres versions', report.pg_versions.join(', ')],
      ['extension packages', extensions.join(', ') || 'none'],
    ]),
    ...report.warnings.map((text) => `warning: ${text}`),
  ].join('\n\n');
}
