/** A value from a database. NULL and the empty string look different from any text. */
import { splitAtDifference } from './differences.ts';

/** A value with more characters than this is shown in a scrolling box. */
const SHORT_CHARACTERS = 200;

interface ValueProps {
  readonly value: string | null;
  /** A value to compare with. If given, the parts of `value` that differ from it are highlighted. */
  readonly other?: string | null | undefined;
}

export function Value({ value, other }: ValueProps) {
  if (value === null || value === '') return <i class="quiet">{value === null ? 'NULL' : 'empty string'}</i>;
  const [start, differing, end] = other === undefined ? [value, '', ''] : splitAtDifference(value, other ?? '');
  return (
    <code {...(value.length > SHORT_CHARACTERS && { class: 'long', tabIndex: 0 })}>
      {start}
      {differing !== '' && <mark ref={scrollToDifference}>{differing}</mark>}
      {end}
    </code>
  );
}

/** Scrolls the value's box to the highlighted difference, without scrolling the page. */
function scrollToDifference(mark: HTMLElement | null): void {
  const long = mark?.closest('.long');
  if (long) long.scrollTop = mark!.offsetTop - long.clientHeight / 2;
}
