/** Explores all states of small clusters. `npm run simulate -- --explore` accepts larger bounds. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slow, slowIf } from '../extent.ts';
import { explore, SMALL_BOUNDS } from './explore.ts';
import type { Bounds, ExploredBug } from './explored-world.ts';
import { Violation } from './invariants.ts';

test('invariants hold in all states of 2 proposers and 3 acceptors, with 2 terms and 1 entry', slow(), (context) => {
  const { states, steps, depth, isComplete } = explore(SMALL_BOUNDS);
  context.diagnostic(`${states} states by ${steps} steps, up to ${depth} deep`);
  assert(isComplete);
  assert(states > 10_000);
});

const MOVING: Bounds = { ...SMALL_BOUNDS, acceptors: 2, memberSets: [[0], [1]] };

test('invariants hold in all states of 2 proposers while one acceptor replaces another', slow(), (context) => {
  const { states, steps, depth, isComplete } = explore(MOVING);
  context.diagnostic(`${states} states by ${steps} steps, up to ${depth} deep`);
  assert(isComplete);
  assert(states > 10_000);
});

const BUGS: readonly (readonly [ExploredBug, Partial<Bounds>])[] = [
  ['reuse-of-term', {}],
  ['vote-without-persisting', { crashes: 1 }],
  ['skip-joint-phase', MOVING],
  ['finish-before-settled', MOVING],
  ['accept-older-configuration', MOVING],
  ['count-earlier-acks', MOVING],
];

/** These take long to find. */
const DEEP_BUGS: readonly ExploredBug[] = ['accept-older-configuration', 'count-earlier-acks'];

for (const [bug, bounds] of BUGS) {
  test(`exhaustive exploration finds the planted bug "${bug}"`, slowIf(DEEP_BUGS.includes(bug)), (context) => {
    assert.throws(
      () => explore({ ...SMALL_BOUNDS, ...bounds }, bug),
      (error) => {
        assert(error instanceof Violation || error instanceof assert.AssertionError, String(error));
        context.diagnostic(error.message.slice(0, 2_000));
        return true;
      },
    );
  });
}
