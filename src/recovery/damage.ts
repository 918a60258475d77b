/** What a recovery does about corrupt and missing objects. Each piece of *damage* is a message for the operator. */
import { StrataError } from '../base/errors.ts';

const SHOWN_MAX = 10;

export function rejectDamage(damage: readonly string[], moment: 'before-claim' | 'after-claim'): void {
  if (damage.length === 0) return;
  const more = damage.length > SHOWN_MAX ? [`and ${damage.length - SHOWN_MAX} more`] : [];
  const state = moment === 'before-claim' ? 'nothing was changed' : 'the previous platform is already replaced';
  const next =
    'restore the objects and try again, or abandon that data permanently and recover the rest with --accept-loss';
  throw new StrataError('conflict', `${[...damage.slice(0, SHOWN_MAX), ...more, state].join('; ')}: ${next}`);
}
