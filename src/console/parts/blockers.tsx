/** The banner with the findings of `doctor` that stop work. It is above every page. */
import { useQuery } from '@tanstack/preact-query';
import { Link } from 'wouter-preact';
import type { Project } from '../../api/v2/projects.ts';
import { formatCount } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';

/** No event announces these findings. On a full disk, even the samples of metrics fail. */
const POLL_MS = 10_000;
const SHOWN_MAX = 2;

export function useBlockers() {
  return useQuery({
    queryKey: ['blockers'],
    queryFn: async ({ signal }) => (await api.request('GET /doctor/blockers', { signal })).findings,
    refetchInterval: POLL_MS,
    refetchOnWindowFocus: 'always',
  });
}

export function BlockerBanner({ project }: { readonly project: Project | undefined }) {
  const findings = useBlockers().data ?? [];
  const mayExamine = useAccess().can('platform.read');
  return (
    <div aria-live="assertive">
      {findings.length > 0 && (
        <section class="banner blockers" aria-label="Problems that stop work" tabIndex={0}>
          {findings.slice(0, SHOWN_MAX).map(({ about, problem, next_step: next }) => (
            <p key={about + problem}>
              <b>
                {about}: {problem}.
              </b>{' '}
              {next !== undefined && `Next step: ${next}.`}
            </p>
          ))}
          <p>
            {findings.length > SHOWN_MAX && `And ${formatCount(findings.length - SHOWN_MAX, 'more problem')}. `}
            {mayExamine && <Link href={project ? `/${project.id}/platform` : '/platform'}>See all findings</Link>}
          </p>
        </section>
      )}
    </div>
  );
}
