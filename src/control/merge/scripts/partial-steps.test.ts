import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { TableWriters } from '../../../api/merge/rowless.ts';
import type { TableDifference } from '../../../api/v2/diffs.ts';
import { findPartialSteps } from './partial-steps.ts';

type Result = readonly [TableWriters, changes: string];

/** In `changes`, `1a` updates row 1 to `a`, `+1a` inserts that row, and `-1` deletes it. */
function tablesOf(changes: string): TableDifference[] {
  const rows = changes.split(' ').map((word): TableDifference['rows'][number] => {
    const [, sign, id = '', value = ''] = /([+-]?)(\d)(.*)/.exec(word)!;
    const [before, after] = [
      { id, value: '' },
      { id, value },
    ];
    if (sign === '') return { change: 'update', before, after };
    return sign === '+' ? { change: 'insert', after } : { change: 'delete', before };
  });
  const count = (kind: string): number => rows.filter(({ change }) => change === kind).length;
  const counts = { inserted_rows: count('insert'), updated_rows: count('update'), deleted_rows: count('delete') };
  return [{ schema_name: 's', name: 't', key: ['id'], notes: [], rows, ...counts }];
}

/** Without `replayed`, the script fails on the source. */
async function asks([counts, changes]: Result, onTarget: TableWriters, replayed?: Result): Promise<boolean> {
  const writers = new Map([['s.t', { ...counts, steps: { fromLsn: 1, toLsn: 2 } }]]);
  const source = { tables: tablesOf(changes), objects: [], writers, stepColumns: new Map() };
  const rehearsed = { writes: new Map([['s.t', onTarget]]), tables: tablesOf('9z') };
  const found = await findPartialSteps(source, rehearsed, {
    compare: async () => source.tables,
    replay: async () => ({
      writes: new Map([['s.t', (replayed ?? assert.fail())[0]]]),
      tables: tablesOf(replayed![1]),
    }),
  });
  return found.has('s.t');
}

test('a script that does a part of a step is found, however many rows the target has', async () => {
  assert(await asks([{ updated: 2 }, '1a 2b'], { updated: 50 }, [{ updated: 1 }, '1a']));
  assert(await asks([{ updated: 2 }, '1a 2b'], { updated: 2 }, [{ updated: 1 }, '1a']));
  assert(await asks([{ updated: 2 }, '1b'], { updated: 1 }, [{ updated: 1 }, '1a']));
  assert(await asks([{ inserted: 2 }, '+1a +2b'], { inserted: 1 }, [{ inserted: 1 }, '+1a']));
  assert(await asks([{ deleted: 2 }, '-1 -2'], { deleted: 9 }, [{ deleted: 1 }, '-1']));
  assert(await asks([{ updated: 2 }, '1a 2b'], { updated: 1 }));
});

test("a target with fewer rows, combined statements and the application's rows are no reason to ask", async () => {
  assert(!(await asks([{ updated: 2 }, '1a 2b'], { updated: 1 }, [{ updated: 2 }, '1now 2now'])));
  assert(!(await asks([{ updated: 2 }, '1b'], { updated: 1 }, [{ updated: 1 }, '1b'])));
  assert(!(await asks([{ updated: 2 }, '1a +2a'], { updated: 1 }, [{ updated: 1 }, '1now'])));
  assert(!(await asks([{ updated: 2 }, '1a 2b'], { updated: 50 })));
});
