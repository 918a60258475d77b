/** Writes the file for an offline installation: a tar file of conda archives, in the layout of a channel. */
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { create } from 'tar';
import { renameDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import type { Build } from './catalog.ts';
import { readArchives, type TransferOptions } from './install.ts';

export async function writeBundle(builds: readonly Build[], file: string, options: TransferOptions): Promise<void> {
  const partial = await mkdtemp(`${file}.partial-`).catch((error: NodeJS.ErrnoException) => {
    throw new StrataError('bad-request', `could not create ${file} (${error.code}): choose a writable directory`);
  });
  try {
    const paths = new Set<string>();
    for (const build of builds) {
      await readArchives(build, options, async ({ path }, bytes) => {
        await mkdir(dirname(join(partial, path)), { recursive: true });
        await writeFile(join(partial, path), bytes);
        paths.add(path);
      });
    }
    await create({ cwd: partial, file: join(partial, 'bundle'), portable: true }, [...paths]);
    await renameDurably(join(partial, 'bundle'), file);
  } finally {
    await rm(partial, { recursive: true, force: true });
  }
}
