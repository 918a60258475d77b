/** Shows the last lines of a log, and follows new ones. */
import { useQuery } from '@tanstack/preact-query';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { api } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { Failure } from '../parts/notice.tsx';

const LINES_MAX = 1000;
/** The view scrolls to new lines only if it is within this distance of the end. */
const END_PX = 40;

export function LogView() {
  const [wanted, choose] = useState('platform');
  const { data, error } = useQuery({
    queryKey: ['logs'],
    queryFn: ({ signal }) => api.request('GET /logs', { signal }),
    staleTime: 0,
  });
  if (error !== null) return <Failure error={error} />;
  return (
    <section class="part">
      <div class="toolbar">
        <h2>Logs</h2>
        <Choice
          label="Source"
          value={wanted}
          options={(data?.logs ?? [wanted]).map((name) => [name, name] as const)}
          onChange={choose}
        />
      </div>
      <Command words={['logs', '--follow', wanted]} />
      <Lines key={wanted} log={wanted} />
    </section>
  );
}

function Lines({ log }: { readonly log: string }) {
  const [lines, setLines] = useState<readonly string[]>([]);
  const [error, setError] = useState<unknown>();
  const ref = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useEffect(() => {
    const leave = new AbortController();
    const follow = async () => {
      const response = await api.open('GET /logs/:log', {
        log,
        query: { lines: 200, follow: true },
        signal: leave.signal,
      });
      const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
      let rest = '';
      for (;;) {
        const { done, value } = await reader.read();
        if (done) throw new Error('The log stream was closed. Select the log again to reconnect.');
        const parts = (rest + value).split('\n');
        rest = parts.pop()!;
        setLines((known) => [...known, ...parts].slice(-LINES_MAX));
      }
    };
    follow().catch((thrown: unknown) => {
      if (!leave.signal.aborted) setError(thrown);
    });
    return () => leave.abort();
  }, [log]);
  useLayoutEffect(() => {
    const element = ref.current;
    if (element !== null && isAtEnd.current) element.scrollTop = element.scrollHeight;
  }, [lines]);
  return (
    <>
      <pre
        ref={ref}
        class="log"
        tabIndex={0}
        role="region"
        aria-label={`${log} log`}
        onScroll={({ currentTarget: { scrollTop, clientHeight, scrollHeight } }) => {
          isAtEnd.current = scrollTop + clientHeight > scrollHeight - END_PX;
        }}
      >
        {lines.map((line, index) => (
          <div key={index} class={/\b(ERROR|FATAL|PANIC)\b/.test(line) ? 'bad' : ''}>
            {line}
          </div>
        ))}
      </pre>
      {error !== undefined && <Failure error={error} />}
    </>
  );
}
