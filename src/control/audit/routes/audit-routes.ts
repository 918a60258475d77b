/** API routes that read the audit log and set its retention period. Neon's API has no equivalent. */
import type { AuditLogEntry } from '../../../api/v2/accounts.ts';
import { type Access, HIDDEN_ERROR } from '../../access/access.ts';
import type { AuditFilter, AuditRow } from '../../core/audit-log.ts';
import { printable } from '../../metadata/audit-and-usage/writes.ts';
import { decodeCursor, encodeCursor } from '../../core/pagination.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { StrataError } from '../../../base/errors.ts';

const LIMIT_DEFAULT = 100;

export function registerAuditLog({ serve, control }: ApiScope): void {
  const { audit } = control.context;
  serve('GET /audit_log', ({ query, access }) => {
    const { cursor, limit = LIMIT_DEFAULT, project_id: wanted, kind, user: userName } = query;
    const own = access.projects('audit.read');
    const projectIds = wanted === undefined ? own : [wanted].filter((id) => own?.includes(id) !== false);
    audit.save();
    const rows = audit.list(Number(limit), { before: positionOf(cursor), projectIds, kind, userName });
    const last = rows.at(-1);
    return {
      audit_log: rows.map((row) => shown(row, access)),
      retention_days: audit.retentionDays,
      ...(last === undefined ? {} : { pagination: { cursor: encodeCursor([last.sequence, last.at]) } }),
    };
  });

  serve('PATCH /audit_log', ({ body }) => {
    audit.retentionDays = body.retention_days;
    return { retention_days: audit.retentionDays };
  });
}

function positionOf(cursor: string | undefined): AuditFilter['before'] {
  if (cursor === undefined) return undefined;
  const [sequence, at] = decodeCursor(cursor);
  if (typeof sequence === 'number' && typeof at === 'number') return { sequence, at };
  throw new StrataError('bad-request', `invalid cursor ${JSON.stringify(cursor)}: start again without one`);
}

function shown(row: AuditRow, access: Access): AuditLogEntry {
  const { sequence, at, kind, request_id, key_id, key_name, address, method, path, status, error, count } = row;
  const entity = JSON.parse(row.entity, (_name, value) => printable(value)) as Readonly<Record<string, string>>;
  const { source_branch_id: sourceId, table_name: tableName, ...plain } = entity;
  const hasDetails = (error ?? sourceId ?? tableName) !== undefined;
  const branchIds = [entity['branch_id'] ?? null, ...(sourceId === undefined ? [] : [sourceId])];
  // An audit entry that counts several rejected requests has no project, but has the first request's error. Use that
  // request's project to decide whether the caller may see the error.
  const projectId = row.project_id ?? entity['project_id'];
  const isHidden =
    hasDetails && projectId !== undefined && !branchIds.every((id) => access.seesErrorsOf(projectId, id));
  return {
    id: sequence,
    at: formatTimestampMs(at),
    kind,
    api_key: { id: key_id, name: key_name },
    ...(row.user_id !== null && { user: { id: row.user_id, name: row.user_name! } }),
    address,
    method,
    path,
    entity: isHidden ? plain : entity,
    fields: JSON.parse(row.fields) as readonly string[],
    status,
    ...(error !== null && { error: isHidden ? HIDDEN_ERROR : error }),
    ...(count > 1 && { count, last_at: formatTimestampMs(row.last_at) }),
    request_id,
  };
}
