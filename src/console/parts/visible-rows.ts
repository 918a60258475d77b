/** List virtualization: renders only the visible rows of a long list. */
import type { RefObject } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';

/** Extra rows rendered above and below the viewport, so that scrolling shows no gaps. */
const SPARE_ROWS = 10;

export interface VisibleRows {
  /** Ref to attach to the scrolling element. */
  readonly ref: RefObject<HTMLDivElement | null>;
  readonly first: number;
  /** Index after the last rendered row. */
  readonly end: number;
  readonly heightPx: number;
}

export function useVisibleRows(count: number, rowPx: number): VisibleRows {
  const ref = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ topPx: 0, heightPx: 800 });
  useLayoutEffect(() => {
    const element = ref.current;
    if (element === null) return undefined;
    const look = () => setView({ topPx: element.scrollTop, heightPx: element.clientHeight });
    const observer = new ResizeObserver(look);
    observer.observe(element);
    element.addEventListener('scroll', look, { passive: true });
    return () => {
      observer.disconnect();
      element.removeEventListener('scroll', look);
    };
  }, []);
  const first = Math.max(0, Math.floor(view.topPx / rowPx) - SPARE_ROWS);
  const end = Math.min(count, Math.ceil((view.topPx + view.heightPx) / rowPx) + SPARE_ROWS);
  return { ref, first: Math.min(first, end), end, heightPx: count * rowPx };
}
