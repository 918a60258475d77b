/** An input that shows the LSN of the selected time, or selects the time of an LSN that the user types. */
import { useQuery } from '@tanstack/preact-query';
import { useEffect, useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { api } from '../api.ts';

interface LsnFieldProps {
  readonly branch: Branch;
  readonly momentMs: number | undefined;
  /** The LSN that the user typed, if any. */
  readonly lsn: string | undefined;
  readonly onChange: (momentMs: number | undefined, lsn: string | undefined) => void;
  readonly onError: (error: unknown) => void;
}

export function LsnField({ branch, momentMs, lsn, onChange, onError }: LsnFieldProps) {
  const [written, setWritten] = useState('');
  const { data } = useQuery({
    queryKey: ['point', branch.id, momentMs],
    queryFn: ({ signal }) => {
      const query = { timestamp: new Date(momentMs!).toISOString() };
      return api.request('GET /projects/:project/branches/:branch/point', { ...branchParams(branch), query, signal });
    },
    enabled: momentMs !== undefined && lsn === undefined,
  });
  const known = momentMs === undefined ? '' : (lsn ?? data?.lsn ?? '');
  useEffect(() => setWritten(known), [known]);
  const choose = async (): Promise<void> => {
    if (written === '') return onChange(undefined, undefined);
    const point = await api.request('GET /projects/:project/branches/:branch/point', {
      ...branchParams(branch),
      query: { lsn: written },
    });
    const commitMs = Date.parse(point.last_commit_at ?? branch.parent_timestamp ?? branch.created_at);
    // Add a millisecond, so that the selected time includes the commit at the typed LSN.
    return onChange(commitMs + 1, point.lsn);
  };
  const commit = () => {
    if (written !== known) choose().catch(onError);
  };
  return (
    <label class="field">
      LSN
      <input
        value={written}
        placeholder="0/1A2B3C8"
        autocomplete="off"
        spellcheck={false}
        onInput={(event) => setWritten(event.currentTarget.value.trim())}
        onBlur={commit}
        onKeyDown={(event) => event.key === 'Enter' && commit()}
      />
    </label>
  );
}
