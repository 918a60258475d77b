import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Branch } from '../../api/v2/branches.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { PastMerge } from '../../api/v2/merges.ts';
import { layOutMerges } from './merge-layout.ts';
import { ancestorsOf, descendantsOf, foldable, layOutTree } from './tree-layout.ts';

const NOW = Date.parse('2026-12-18T12:00:00Z');
const VIEW = { folded: new Set<string>(), search: '', nowMs: NOW };

function branch(id: string, parentId?: string, more: Partial<Branch> = {}): Branch {
  const created_at = `2026-12-1${id.length}T00:00:00Z`;
  const shape = {
    name: `${id}-name`,
    current_state: 'ready',
    default: id === 'm',
    protected: false,
    updated_at: created_at,
  };
  return { id, ...(parentId === undefined ? {} : { parent_id: parentId }), created_at, ...shape, ...more } as Branch;
}

const branches = [branch('ccc', 'bb'), branch('bb', 'm'), branch('x', 'm'), branch('m'), branch('lost', 'gone')];

function shown(view: Partial<typeof VIEW>): string[] {
  return layOutTree(branches, [], { ...VIEW, ...view }).map(
    (row) => `${'-'.repeat(row.depth)}${row.branch.id}${row.rowsToParent || ''}`,
  );
}

test('the branch tree nests children, default branch first, with orphans at the root', () => {
  assert.deepEqual(shown({}), ['m', '-x1', '-bb2', '--ccc1', 'lost']);
});

test('a collapsed branch hides its descendants, but a search shows matches and their ancestors', () => {
  assert.deepEqual(shown({ folded: new Set(['bb']) }), ['m', '-x1', '-bb2', 'lost']);
  assert.deepEqual(shown({ folded: new Set(['m']), search: 'CCC' }), ['m', '-bb1', '--ccc1']);
  assert.deepEqual(shown({ search: 'nothing' }), []);
});

test('a branch is drawn from its branch point to now, or to its last activity', () => {
  const size = { autoscaling_limit_min_cu: 1, autoscaling_limit_max_cu: 1 };
  const shape = {
    id: 'ep',
    branch_id: 'm',
    type: 'read_write' as const,
    suspend_timeout_seconds: 0,
    settings: {},
    ...size,
  };
  const endpoint = { ...shape, last_active: '2026-12-17T00:00:00Z' };
  const lifeOf = (current_state: Endpoint['current_state'], parent_timestamp?: string) => {
    const one = branch('m', undefined, parent_timestamp === undefined ? {} : { parent_timestamp });
    const [row] = layOutTree([one], [{ ...endpoint, current_state } as Endpoint], VIEW);
    return [row!.beginMs, row!.endMs].map((ms) => new Date(ms).toISOString().slice(0, 10));
  };
  assert.deepEqual(lifeOf('idle'), ['2026-12-11', '2026-12-17']);
  assert.deepEqual(lifeOf('active'), ['2026-12-11', '2026-12-18']);
  assert.deepEqual(lifeOf('idle', '2026-12-01T00:00:00Z'), ['2026-12-01', '2026-12-17']);
});

test('the branch tree can lay out a chain of ten thousand nested branches', () => {
  const deep = Array.from({ length: 10_000 }, (_, n) => branch(`b${n}`, n === 0 ? undefined : `b${n - 1}`));
  assert.equal(layOutTree(deep, [], VIEW).at(-1)!.depth, 9_999);
});

test('collapsible branches, ancestors and descendants are computed from parent links', () => {
  assert.deepEqual(foldable(branches), new Set(['bb', 'gone']));
  assert.deepEqual(ancestorsOf(branches, 'ccc'), ['bb', 'm']);
  assert.deepEqual(ancestorsOf(branches, 'lost'), ['gone']);
  assert.deepEqual(ancestorsOf(branches, undefined), []);
  assert.deepEqual(
    descendantsOf(branches, 'm').map((level) => level.map(({ id }) => id)),
    [['bb', 'x'], ['ccc']],
  );
  assert.deepEqual(descendantsOf(branches, 'ccc'), []);
});

test('a merge arrow is drawn if it crosses the visible area, and branch lines extend to it', () => {
  const merge = (source: string, target: string, day: number) =>
    ({
      id: `${source}>${target}`,
      source_branch_id: source,
      branch_id: target,
      merged_at: `2026-12-${day}T00:00:00Z`,
    }) as PastMerge;
  const merges = [merge('ccc', 'm', 17), merge('m', 'x', 16), merge('gone', 'bb', 15)];
  const drawn = (view: Partial<typeof VIEW>, window: object = {}) =>
    layOutMerges(merges, layOutTree(branches, [], { ...VIEW, ...view }), {
      first: 0,
      end: 5,
      fromMs: 0,
      ...window,
    }).map(({ sourceRow, targetRow }) => `${sourceRow ?? ''}>${targetRow}`);
  assert.deepEqual(drawn({}), ['3>0', '0>1', '>2']);
  assert.deepEqual(drawn({}, { first: 2, end: 3 }), ['3>0', '>2']);
  assert.deepEqual(drawn({}, { fromMs: Date.parse('2026-12-16T12:00:00Z') }), ['3>0']);
  assert.deepEqual(drawn({ folded: new Set(['m']) }), ['>0']);
  const ends = layOutTree(branches, [], VIEW, merges).map(({ endMs }) => new Date(endMs).getUTCDate());
  assert.deepEqual(ends, [17, 16, 15, 17, 14]);
});
