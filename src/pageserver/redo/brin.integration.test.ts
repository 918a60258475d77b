import { test } from 'node:test';

import { assertReplays } from '../../../test/redo/check-replay.ts';
import { brinWorkload } from '../../../test/redo/brin-workload.ts';
import { RM_BRIN } from '../../postgres/rmgr.ts';
import { maskBrin, redoBrin } from './brin.ts';

test('redo of every BRIN record type produces the same pages as Postgres', async () => {
  await assertReplays(RM_BRIN, { redo: redoBrin, mask: maskBrin }, brinWorkload);
});
