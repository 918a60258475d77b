/**
 * A worker process of the benchmark that gives each test its own database copy. It runs simulated tests, each of which
 * fails if it sees another test's commit.
 */
import { once } from 'node:events';
import { type Contender, openSource, readFirstRow } from './contenders.ts';

const source = await openSource(JSON.parse(process.argv[2]!) as Contender);
process.send!('ready');
const [testCount] = (await once(process, 'message')) as [number];
for (let index = 0; index < testCount; index++) {
  await using copy = await source.copy();
  await readFirstRow(copy);
  await copy.query('UPDATE items SET stock = 1 WHERE id = 1');
}
process.exit(0);
