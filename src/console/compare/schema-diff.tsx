/** Displays a unified diff, rendering only the visible lines. */
import { useMemo } from 'preact/hooks';
import { CopyButton } from '../parts/command.tsx';
import { useVisibleRows } from '../parts/visible-rows.ts';

const LINE_PX = 18;
/** The diff's header lines, which name the two files and are not shown. */
const HEAD_LINES = 2;
const KINDS: Readonly<Record<string, string>> = { '+': 'added', '-': 'removed', '@': 'quiet' };

export function SchemaDiff({ diff }: { readonly diff: string }) {
  const lines = useMemo(() => diff.trimEnd().split('\n').slice(HEAD_LINES), [diff]);
  const { ref, first, end, heightPx } = useVisibleRows(lines.length, LINE_PX);
  const countOf = (sign: string) => lines.filter((line) => line.startsWith(sign)).length.toLocaleString();
  return (
    <>
      <div class="buttons">
        <span class="quiet">
          Lines: {countOf('+')} added, {countOf('-')} removed
        </span>
        <CopyButton text={diff} label="Copy diff" />
      </div>
      <div class="diff" ref={ref} tabIndex={0} role="region" aria-label="Schema diff">
        <div style={{ height: `${heightPx}px` }}>
          {lines.slice(first, end).map((line, index) => (
            <code
              key={first + index}
              class={KINDS[line[0] ?? ''] ?? ''}
              style={{ top: `${(first + index) * LINE_PX}px` }}
            >
              {line}
            </code>
          ))}
        </div>
      </div>
    </>
  );
}
