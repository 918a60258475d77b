/**
 * Keeps an editor read-only on a protected branch until the user unlocks it. The unlocked state is stored nowhere, so
 * it ends with the page, and never applies to another branch or browser tab.
 */
import { useLayoutEffect, useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import { Dialog } from './dialog.tsx';

export function useWriteLock(branch: Branch | undefined) {
  const [state, setState] = useState<'locked' | 'asking' | 'unlocked'>('locked');
  useLayoutEffect(() => setState('locked'), [branch?.id, branch?.protected]);
  if (branch !== undefined && !allows(branch, 'write')) {
    const text = `Read-only: ${branch.name} is ${branch.refused_operations!.write}. Create a branch to make changes.`;
    return { isLocked: true, view: <div class="write-lock">{text}</div> };
  }
  if (branch?.protected !== true) return { isLocked: false, view: null };
  const isLocked = state !== 'unlocked';
  const view = (
    <>
      <div class={isLocked ? 'write-lock' : 'write-lock unlocked'}>
        <span role="status">
          {isLocked
            ? `Read-only: ${branch.name} is protected.`
            : `Unlocked: your changes are written to the protected branch ${branch.name}.`}
        </span>
        <button type="button" class="small" onClick={() => setState(isLocked ? 'asking' : 'locked')}>
          {isLocked ? 'Unlock…' : 'Lock'}
        </button>
      </div>
      {state === 'asking' && (
        <Dialog
          title={`Allow changes to ${branch.name}?`}
          verb="Unlock"
          isDangerous
          onConfirm={async () => setState('unlocked')}
          onClose={() => setState((now) => (now === 'asking' ? 'locked' : now))}
        >
          <p>This page can then write to {branch.name}, until you leave it, reload it or select another branch.</p>
        </Dialog>
      )}
    </>
  );
  return { isLocked, view };
}
