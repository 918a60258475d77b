/** Offers a fast-forward, and explains how it differs from a merge. */
import { Link } from 'wouter-preact';
import type { Review } from './merge-request.ts';

export function FastForwardOffer({ review, onAccept }: { readonly review: Review; readonly onAccept: () => void }) {
  const { source, target } = review;
  return (
    <section class="callout" aria-labelledby="fast-forward">
      <h2 id="fast-forward">A fast-forward is possible</h2>
      <p>
        {target.name} has no changes of its own, so it can take the contents of {source.name} as they are, without
        conflicts. This restarts the compute of {target.name}, which closes its connections.
      </p>
      <button type="button" onClick={onAccept}>
        Review the fast-forward
      </button>
    </section>
  );
}

export function FastForwardNotice({ review, onCancel }: { readonly review: Review; readonly onCancel: () => void }) {
  const { projectId, source, target, isUndo } = review;
  return (
    <section class="callout" aria-labelledby="fast-forward">
      <h2 id="fast-forward">{isUndo ? 'Undo of a fast-forward' : 'Fast-forward'}</h2>
      <p>
        Replaces all databases of {target.name} with{' '}
        {isUndo ? 'their state before the fast-forward' : `those of ${source.name}`}, and restarts its compute.
        Connection strings stay the same. The current state of {target.name} is kept as a backup branch.
      </p>
      {!isUndo && (
        <div class="buttons">
          <button type="button" onClick={onCancel}>
            Back to the ordinary merge
          </button>
          <Link href={`/${projectId}/compare/${source.id}/${target.id}`} class="button">
            Compare schemas and rows
          </Link>
        </div>
      )}
    </section>
  );
}
