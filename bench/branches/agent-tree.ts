/**
 * Benchmark workers that grow a tree of branches. In each step, a worker creates a child of an existing branch, runs a
 * workload on the child, and sometimes deletes it again.
 */
import type { Client } from 'pg';
import { type Lineage, type OrderEntry, ROOT } from './order-entry.ts';

export interface Shape {
  readonly name: string;
  readonly workerCount: number;
  readonly stepsPerWorker: number;
  readonly depthMax: number;
  /** The number of INSERT and UPDATE statements that the benchmark runs on each new branch. */
  readonly writeCount: number;
  readonly prunedShare: number;
}

/** A system under test that can branch a database: Strata, or plain Postgres with database copies. */
export interface Branching<Branch> {
  readonly root: Branch;
  create(parent: Branch): Promise<Branch>;
  connect(branch: Branch): Promise<Client>;
  remove(branch: Branch): Promise<void>;
}

export interface TreeRun<Branch> {
  readonly stepCount: number;
  readonly seconds: number;
  readonly depth: number;
  /** The branches that the benchmark did not delete, children before their parents. */
  readonly left: readonly Branch[];
}

interface TreeNode<Branch> {
  readonly branch: Branch;
  readonly lineage: Lineage;
}

/**
 * The probability that a worker creates its next branch as a child of its own previous branch. Otherwise, it picks a
 * random parent from the tree.
 */
const DEEPENING_SHARE = 0.9;

/**
 * Runs the benchmark's workers, which repeatedly create a branch and run a workload on it. They create no more branches
 * once `mustStop` returns true.
 */
export async function growTree<Branch>(
  system: Branching<Branch>,
  data: OrderEntry,
  shape: Shape,
  mustStop: () => boolean = () => false,
): Promise<TreeRun<Branch>> {
  const parents: TreeNode<Branch>[] = [{ branch: system.root, lineage: ROOT }];
  const left: Branch[] = [];
  let [stepCount, depth] = [0, 0];
  const work = async (_: unknown, worker: number): Promise<void> => {
    const random = seededRandom(worker + 1);
    let last: TreeNode<Branch> | undefined;
    for (let step = 0; step < shape.stepsPerWorker && !mustStop(); step++) {
      const any = parents[Math.floor(random() * parents.length)]!;
      const parent = random() < DEEPENING_SHARE ? (last ?? any) : any;
      const branch = await system.create(parent.branch);
      const client = await system.connect(branch);
      const lineage = await data.step(client, parent.lineage, shape.writeCount, random).finally(() => client.end());
      depth = Math.max(depth, lineage.depth);
      if (random() < shape.prunedShare) {
        await system.remove(branch);
      } else {
        left.unshift(branch);
        last = lineage.depth < shape.depthMax ? { branch, lineage } : undefined;
        if (last !== undefined) parents.push(last);
      }
      stepCount++;
    }
  };
  const startMs = performance.now();
  await Promise.all(Array.from({ length: shape.workerCount }, work));
  return { stepCount, seconds: (performance.now() - startMs) / 1000, depth, left };
}

/**
 * Returns a repeatable generator of pseudo-random numbers between 0 and 1. It uses the Park-Miller (Lehmer) algorithm.
 */
function seededRandom(seed: number): () => number {
  let state = (seed * 1_000_003) % 2_147_483_647;
  return () => (state = (state * 48_271) % 2_147_483_647) / 2_147_483_647;
}
