/** Shows whether a source is still written after the cutover, and the rows that the branch therefore lacks. */
import { describeLateWrite, describeWatch, hasFindings } from '../../api/v2/follow/late-writes.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Failure } from '../parts/notice.tsx';

const WRITES_SHOWN = 100;

export function CutoverWatch({ projectId }: { readonly projectId: string }) {
  const follow = useApi('GET /follows', {}).data?.follows.find((each) => each.project_id === projectId);
  const watch = follow?.watch;
  const showsRows = useAccess().can('platform.manage') && Boolean(watch?.late_write_count);
  const rows = useApi('GET /projects/:project/follow/late_writes', showsRows ? { project: projectId } : undefined);
  if (follow === undefined || watch === undefined) return null;
  const summary = describeWatch(watch).replace(/^./, (first) => first.toUpperCase());
  const lines = rows.data?.late_writes.slice(0, WRITES_SHOWN).map(describeLateWrite) ?? [];
  return (
    <section aria-label="After the cutover">
      {hasFindings(watch) ? <Failure error={summary} /> : <p>{summary}.</p>}
      {lines.length > 0 && <pre tabIndex={0}>{lines.join('\n')}</pre>}
      <Command words={['follow', 'late-writes', follow.project_name]} />
    </section>
  );
}
