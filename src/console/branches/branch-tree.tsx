/** Draws a project's branches along a time axis. Clicking a branch's line selects a point in its history. */
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { PastMerge } from '../../api/v2/merges.ts';
import { formatMoment, zoneName } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { Empty } from '../parts/notice.tsx';
import { useVisibleRows } from '../parts/visible-rows.ts';
import { describeMerge, layOutMerges, type MergeArrow } from './merge-layout.ts';
import { ancestorsOf, foldable, layOutTree, type TreeRow } from './tree-layout.ts';

const ROW_PX = 36;
/** In the branch tree, a merge arrow ends at the edge of the target branch's line. */
const HALF_LINE_PX = 3;
/** The length of a merge arrow whose source branch is not shown in the branch tree. */
const STUB_PX = 15;
const HOUR_MS = 3_600_000;
const LIFE = 'life';
const SPANS = [
  ['', 'All time'],
  [String(HOUR_MS), 'Last hour'],
  [String(24 * HOUR_MS), 'Last day'],
  [String(7 * 24 * HOUR_MS), 'Last week'],
  [LIFE, 'Selected branch’s lifetime'],
] as const;
const TICKS = 4;
/** With more branches than this, the tree starts collapsed to its first level. */
const COLLAPSE_THRESHOLD = 50;

interface BranchTreeProps {
  readonly branches: readonly Branch[];
  readonly endpoints: readonly Endpoint[];
  /** Past merges, newest first. */
  readonly merges: readonly PastMerge[];
  readonly selectedId: string | undefined;
  readonly momentMs: number | undefined;
  readonly onSelect: (branch: Branch, momentMs: number | undefined) => void;
}

export function BranchTree({ branches, endpoints, merges, selectedId, momentMs, onSelect }: BranchTreeProps) {
  const [search, setSearch] = useState('');
  const [span, setSpan] = useState('');
  const [pointedMs, setPointedMs] = useState<number>();
  const foldAll = () => foldable(branches);
  const [folded, setFolded] = useState<ReadonlySet<string>>(branches.length > COLLAPSE_THRESHOLD ? foldAll : new Set());
  const nowMs = useMemo(Date.now, [branches, endpoints, merges, momentMs]);
  const rows = useMemo(
    () => layOutTree(branches, endpoints, { folded, search, nowMs }, merges),
    [branches, endpoints, merges, folded, search, nowMs],
  );
  const { ref, first, end, heightPx } = useVisibleRows(rows.length, ROW_PX);

  // Expand the tree and scroll to the selected branch, which may have been selected elsewhere, searched for or just
  // created.
  const sought = useRef<string | undefined>(undefined);
  useEffect(() => {
    sought.current = selectedId;
    const above = ancestorsOf(branches, selectedId);
    if (above.some((id) => folded.has(id))) setFolded(new Set([...folded].filter((id) => !above.includes(id))));
  }, [selectedId, search]);
  useEffect(() => {
    const row = rows.findIndex(({ branch }) => branch.id === sought.current);
    if (row === -1 || ref.current === null) return;
    sought.current = undefined;
    const { scrollTop, clientHeight } = ref.current;
    const isInSight = row * ROW_PX >= scrollTop && (row + 1) * ROW_PX <= scrollTop + clientHeight;
    if (!isInSight) ref.current.scrollTop = row * ROW_PX - clientHeight / 2;
  }, [rows, selectedId]);

  const selected = rows.find(({ branch }) => branch.id === selectedId);
  const oldestMs = rows.reduce((oldest, { beginMs }) => Math.min(oldest, beginMs), nowMs - 60_000);
  const fromMs = span === '' ? oldestMs : span === LIFE ? (selected?.beginMs ?? oldestMs) : nowMs - Number(span);
  const axis = { fromMs, toMs: nowMs };
  const arrows = useMemo(() => layOutMerges(merges, rows, { first, end, fromMs }), [merges, rows, first, end, fromMs]);
  const byId = useMemo(() => new Map(branches.map((branch) => [branch.id, branch])), [branches]);
  const toggle = (id: string) => {
    const next = new Set(folded);
    if (!next.delete(id)) next.add(id);
    setFolded(next);
  };
  return (
    <section class="tree" aria-label="Branch timeline">
      <div class="toolbar">
        <TextField label="Search branches" value={search} onChange={setSearch} placeholder="Branch name" />
        <Choice label="Time range" value={span} options={SPANS} onChange={setSpan} />
        {branches.length > COLLAPSE_THRESHOLD && (
          <>
            <button type="button" class="small" disabled={search !== ''} onClick={() => setFolded(foldAll)}>
              Collapse all
            </button>
            <button type="button" class="small" disabled={search !== ''} onClick={() => setFolded(new Set())}>
              Expand all
            </button>
            <span class="quiet" role="status">
              {rows.length.toLocaleString()} of {branches.length.toLocaleString()} branches
            </span>
          </>
        )}
      </div>
      <div class="axis" aria-hidden="true">
        <span class="quiet">{zoneName}</span>
        <div class="ticks">
          {Array.from({ length: TICKS }, (_, tick) => (
            <span key={tick}>{formatTick(axis.fromMs + ((axis.toMs - axis.fromMs) * tick) / TICKS, axis)}</span>
          ))}
          <span>now</span>
          {pointedMs !== undefined && (
            <span class="pointed" style={{ left: `${percentOf(pointedMs, axis)}%` }}>
              {formatMoment(pointedMs)}
            </span>
          )}
        </div>
      </div>
      <div class="rows" ref={ref}>
        {rows.length === 0 && <Empty>No branches match “{search}”.</Empty>}
        <ul style={{ height: `${heightPx}px` }}>
          {rows.slice(first, end).map((row, index) => (
            <TreeLine
              key={row.branch.id}
              row={row}
              topPx={(first + index) * ROW_PX}
              axis={axis}
              momentMs={row.branch.id === selectedId ? momentMs : undefined}
              isSelected={row.branch.id === selectedId}
              onSelect={onSelect}
              onToggle={toggle}
              onPoint={setPointedMs}
            />
          ))}
        </ul>
        <div class="arrows">
          <div>
            {arrows.map((arrow) => (
              <Arrow key={arrow.merge.id} arrow={arrow} axis={axis} branches={byId} />
            ))}
          </div>
        </div>
      </div>
      <Command words={['branches', 'list']} />
    </section>
  );
}

interface Axis {
  readonly fromMs: number;
  readonly toMs: number;
}

interface TreeLineProps {
  readonly row: TreeRow;
  readonly topPx: number;
  readonly axis: Axis;
  readonly momentMs: number | undefined;
  readonly isSelected: boolean;
  readonly onSelect: BranchTreeProps['onSelect'];
  readonly onToggle: (id: string) => void;
  /** Called with the time under the pointer, or with undefined when the pointer leaves the line. */
  readonly onPoint: (timeMs: number | undefined) => void;
}

function percentOf(timeMs: number, { fromMs, toMs }: Axis): number {
  return Math.min(100, Math.max(0, (100 * (timeMs - fromMs)) / (toMs - fromMs)));
}

function TreeLine({ row, topPx, axis, momentMs, isSelected, onSelect, onToggle, onPoint }: TreeLineProps) {
  const { branch, depth, childCount, isFolded, isAwake, beginMs, endMs, rowsToParent } = row;
  const left = percentOf(beginMs, axis);
  const momentAt = (event: MouseEvent) => {
    const { left: leftPx, width } = (event.currentTarget as HTMLElement).getBoundingClientRect();
    const timeMs = axis.fromMs + ((axis.toMs - axis.fromMs) * (event.clientX - leftPx)) / width;
    return Math.round(Math.min(Date.now(), Math.max(beginMs, timeMs)));
  };
  return (
    <li class={isSelected ? 'selected' : ''} style={{ top: `${topPx}px` }}>
      <div class="name" style={{ paddingLeft: `${Math.min(depth, 8) * 14}px` }}>
        {childCount > 0 ? (
          <button
            type="button"
            class="fold"
            aria-expanded={!isFolded}
            aria-label={`Branches under ${branch.name} (${childCount})`}
            onClick={() => onToggle(branch.id)}
          >
            {isFolded ? '▸' : '▾'}
          </button>
        ) : (
          <span class="fold" />
        )}
        <button type="button" class="link" aria-pressed={isSelected} onClick={() => onSelect(branch, undefined)}>
          {branch.name}
        </button>
        {isFolded && <span class="tag">+{childCount.toLocaleString()}</span>}
        {branch.default && <span class="tag">default</span>}
        {branch.init_source === 'masked' && <span class="tag">masked</span>}
        {(branch.protected || branch.restricted) && (
          <span class="tag">{branch.restricted ? 'restricted' : 'protected'}</span>
        )}
        {branch.follow_method !== undefined && <span class="tag">follows</span>}
        {branch.owner !== undefined && (
          <span class="tag owner" title={`Owner: ${branch.owner.name}`}>
            {branch.owner.name}
          </span>
        )}
        <span
          class={isAwake ? 'dot awake' : 'dot'}
          title={
            isAwake
              ? 'Active'
              : branch.follow_method
                ? 'Follows its source'
                : 'Suspended: starts on the next connection'
          }
        />
      </div>
      {/* The branch's line on the time axis responds only to the pointer. Keyboard users select a time with the
          date field in the branch's panel. */}
      <div
        class="track"
        onClick={(event) => onSelect(branch, momentAt(event))}
        onPointerMove={(event) => onPoint(momentAt(event))}
        onPointerLeave={() => onPoint(undefined)}
      >
        {rowsToParent > 0 && <span class="stem" style={{ left: `${left}%`, height: `${rowsToParent * ROW_PX}px` }} />}
        <span
          class={isAwake ? 'life awake' : 'life'}
          style={{ left: `${left}%`, width: `${percentOf(endMs, axis) - left}%` }}
        />
        {momentMs !== undefined && (
          <span class="moment" style={{ left: `${percentOf(momentMs, axis)}%` }} title={formatMoment(momentMs)} />
        )}
      </div>
    </li>
  );
}

interface ArrowProps {
  readonly arrow: MergeArrow;
  readonly axis: Axis;
  readonly branches: ReadonlyMap<string, Branch>;
}

function Arrow({ arrow: { merge, timeMs, sourceRow, targetRow }, axis, branches }: ArrowProps) {
  const isDown = sourceRow !== undefined && sourceRow < targetRow;
  const tipPx = (targetRow + 0.5) * ROW_PX + (isDown ? -HALF_LINE_PX : HALF_LINE_PX);
  const tailPx = sourceRow === undefined ? tipPx + STUB_PX : (sourceRow + 0.5) * ROW_PX;
  const isUndone = merge.undone_at !== undefined;
  const label = `${describeMerge(merge, branches)}, ${formatMoment(timeMs)}${isUndone ? ', undone' : ''}`;
  const classes = ['arrow', isDown && 'down', isUndone && 'undone', sourceRow === undefined && 'sourceless'];
  return (
    <span
      class={classes.filter(Boolean).join(' ')}
      style={{
        left: `${percentOf(timeMs, axis)}%`,
        top: `${Math.min(tipPx, tailPx)}px`,
        height: `${Math.abs(tipPx - tailPx)}px`,
      }}
    >
      {/* The arrow's link is left out of the tab order. Keyboard users can reach the same merges on the Merges
          page. */}
      <Link
        href={`/${branches.get(merge.branch_id)!.project_id}/merges/${merge.branch_id}`}
        title={label}
        tabIndex={-1}
      />
    </span>
  );
}

function formatTick(timeMs: number, { fromMs, toMs }: Axis): string {
  const spanMs = toMs - fromMs;
  if (spanMs > 36 * HOUR_MS)
    return new Intl.DateTimeFormat(undefined, { month: 'short', day: 'numeric' }).format(timeMs);
  return new Intl.DateTimeFormat(undefined, { timeStyle: spanMs < HOUR_MS / 4 ? 'medium' : 'short' }).format(timeMs);
}
