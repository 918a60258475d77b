import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { runsAsProduction } from './production.ts';

const rows = new Map<string | null, BranchRow>();
const metadata = { byId: (_: string, id: string | null) => rows.get(id) } as unknown as Metadata;

function add(id: string, columns: Partial<BranchRow>): BranchRow {
  const plain = { kind: 'branch', holder: null, is_default: 0, protected: 0, follow_method: null, owner_key_id: null };
  return rows.set(id, { id, parent_id: null, ...plain, ...columns } as BranchRow).get(id)!;
}

test("a copy that replaces a branch's data has priority, unless it is a sandbox's", () => {
  assert(runsAsProduction(metadata, add('masked', { protected: 1 })));
  assert(!runsAsProduction(metadata, add('job', { owner_key_id: 7 })));
  assert(runsAsProduction(metadata, add('refresh', { kind: 'temporary', holder: 'mask', parent_id: 'masked' })));
  assert(!runsAsProduction(metadata, add('past', { kind: 'temporary', holder: 'read', parent_id: 'masked' })));
  assert(!runsAsProduction(metadata, add('source', { kind: 'temporary', holder: 'fast_forward', parent_id: 'job' })));
  assert(!runsAsProduction(metadata, add('copy', { kind: 'temporary', holder: 'fast_forward', parent_id: 'source' })));
});
