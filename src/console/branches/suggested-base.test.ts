import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { suggestedBase } from './suggested-base.ts';

test('an open copy of restricted rows is suggested only if it is the development base', () => {
  const branch = (name: string, traits: Partial<Branch>) =>
    ({ id: name, name, current_state: 'ready', ...traits }) as Branch;
  const base = (id: string | null, ...branches: Branch[]) =>
    suggestedBase({ settings: { development_base_id: id } } as Project, branches)?.name;
  const copies = [
    branch('debug', {}),
    branch('staging', { protected: true }),
    branch('main', { default: true, restricted: true }),
  ];
  const safe = branch('safe', { init_source: 'masked' });
  assert.equal(base(null, ...copies), 'main');
  assert.equal(base(null, ...copies, safe), 'safe');
  assert.equal(base('staging', ...copies, safe), 'staging');
});
