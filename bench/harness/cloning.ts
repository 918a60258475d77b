/**
 * The fastest way to a new database without Strata: Postgres 18 copies a template with reflinks. Both sides of a
 * comparison run this version on one XFS file system, and both check passwords. Needs root and `mkfs.xfs`.
 */
import { findInstallation } from '../../src/compute/process/installation.ts';
import type { Settings } from '../../src/compute/process/settings.ts';
import { onLoopDisk } from './loop-disk.ts';
import { type Vanilla, withVanilla } from './vanilla.ts';

export const CLONING_VERSION = 18;

/** Runs `use` with a Postgres whose strategy FILE_COPY clones, while the temporary directory is on its file system. */
export function withCloningVanilla<T>(use: (vanilla: Vanilla) => Promise<T>, settings: Settings = {}): Promise<T> {
  const installation = findInstallation({ pgVersion: CLONING_VERSION });
  return onLoopDisk(['mkfs.xfs', '-m', 'reflink=1'], () =>
    withVanilla(use, {}, installation, { file_copy_method: 'clone', ...settings }),
  );
}
