/** The Audit page: who changed something, read a secret or rows, signed in or was rejected. */
import { useInfiniteQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { AuditKind } from '../../api/access/audit-kinds.ts';
import type { AuditLogEntry } from '../../api/v2/accounts.ts';
import { auditedNames, auditedResult } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { formatCount } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { formatAgo, formatMoment } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';

const PAGE_SIZE = 100;
const KINDS: Readonly<Record<AuditKind | '', string>> = {
  '': 'All entries',
  change: 'Changes',
  read: 'Reads of secrets and rows',
  sign_in: 'Sign-ins',
  rejected: 'Rejected requests',
  failed: 'Failed requests',
};

export function AuditPage({ project }: { readonly project: Project }) {
  const isAdmin = useAccess().can('platform.read');
  const [kind, setKind] = useState<AuditKind>();
  const [user, setUser] = useState<string>();
  // Whether to show the whole platform's entries. Sign-ins appear only there, because they belong to no project.
  const [isOfPlatform, setIsOfPlatform] = useState(false);
  const query = { kind, user, project_id: isOfPlatform ? undefined : project.id, limit: PAGE_SIZE };
  const { data, error, hasNextPage, fetchNextPage, refetch, isFetching } = useInfiniteQuery({
    queryKey: ['api', 'audit pages', query],
    queryFn: ({ pageParam: cursor, signal }) => api.request('GET /audit_log', { query: { ...query, cursor }, signal }),
    initialPageParam: undefined as string | undefined,
    getNextPageParam: (page) => (page.audit_log.length < PAGE_SIZE ? undefined : page.pagination?.cursor),
    // Do not cache the audit entries after the page closes. The platform sends no change event when it records a read
    // or a rejected request, so a cached list could be incomplete.
    gcTime: 0,
  });
  const entries = data?.pages.flatMap((page) => page.audit_log);
  const kinds = Object.entries(KINDS).filter(([each]) => isAdmin || each !== 'sign_in');
  return (
    <div class="page wide">
      <div class="toolbar">
        <h1>Audit log</h1>
        {user !== undefined && (
          <button type="button" onClick={() => setUser(undefined)}>
            Show all users
          </button>
        )}
        <Choice
          label="Show"
          value={kind ?? ''}
          options={kinds}
          onChange={(value) => {
            setKind(value === '' ? undefined : (value as AuditKind));
            if (value === 'sign_in') setIsOfPlatform(true);
          }}
        />
        {isAdmin && (
          <label class="check">
            <input type="checkbox" checked={isOfPlatform} onChange={() => setIsOfPlatform(!isOfPlatform)} /> Whole
            platform
          </label>
        )}
        <button type="button" disabled={isFetching} onClick={() => void refetch()}>
          Refresh
        </button>
      </div>
      <Command
        words={[
          'audit',
          ...(isOfPlatform ? [] : ['--project', project.name]),
          ...(kind === undefined ? [] : ['--kind', kind]),
          ...(user === undefined ? [] : ['--user', user]),
        ]}
      />
      {error !== null && <Failure error={error} />}
      {entries === undefined && error === null && <Loading />}
      {entries?.length === 0 && <Empty>No entries.</Empty>}
      {entries !== undefined && entries.length > 0 && <Entries entries={entries} onUser={setUser} />}
      {hasNextPage && (
        <button type="button" disabled={isFetching} onClick={() => void fetchNextPage()}>
          Show older entries
        </button>
      )}
      {data !== undefined && (
        <p class="quiet">Entries are retained for {formatCount(data.pages[0]!.retention_days, 'day')}.</p>
      )}
    </div>
  );
}

interface EntriesProps {
  readonly entries: readonly AuditLogEntry[];
  readonly onUser: (name: string) => void;
}

function Entries({ entries, onUser }: EntriesProps) {
  return (
    <div class="scroll" tabIndex={0}>
      <table class="audit">
        <thead>
          <tr>
            <th>Time</th>
            <th>User and key</th>
            <th>Request</th>
            <th>Object</th>
            <th>Result</th>
          </tr>
        </thead>
        <tbody>
          {entries.map((entry) => (
            <tr key={entry.id}>
              <td title={formatMoment(Date.parse(entry.at))}>{formatAgo(Date.parse(entry.at))}</td>
              <td>
                {entry.user !== undefined && (
                  <button
                    type="button"
                    class="link"
                    title="Show only this user"
                    onClick={() => onUser(entry.user!.name)}
                  >
                    {entry.user.name}
                  </button>
                )}
                <div class="quiet">{[entry.api_key.name, entry.address].filter(Boolean).join(', ')}</div>
              </td>
              <td title={entry.path}>
                {entry.method} {entry.path.replace(/^\/api\/v2(\/projects\/[^/]+(?=\/))?/, '')}
                {entry.kind === 'change' && <div class="quiet">{entry.fields.join(', ')}</div>}
              </td>
              <td>{auditedNames(entry) || '–'}</td>
              <td class={entry.error === undefined ? '' : 'bad'}>{auditedResult(entry)}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
