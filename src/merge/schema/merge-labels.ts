/** Merges the labels of an enum that both sides changed. */

export const LABELS_REMAIN = 'new enum labels are committed first, so they remain if the merge fails or is undone';

/**
 * Merges an enum's labels: takes the target's labels, removes those that the source dropped, and adds the source's new
 * ones. A new source label goes directly before the label that follows it in the source. If both sides added labels at
 * the same position, the target's therefore come first.
 */
export function mergeLabels(base: readonly string[], theirs: readonly string[], ours: readonly string[]): string[] {
  const labels = ours.filter((label) => theirs.includes(label) || !base.includes(label));
  for (const [at, label] of theirs.entries()) {
    if (base.includes(label) || labels.includes(label)) continue;
    const next = theirs.slice(at).find((each) => labels.includes(each));
    labels.splice(next === undefined ? labels.length : labels.indexOf(next), 0, label);
  }
  return labels;
}

/** Returns true if `all` contains every label of `some`, in the same order. */
export function areAmong(some: readonly string[], all: readonly string[]): boolean {
  return JSON.stringify(all.filter((label) => some.includes(label))) === JSON.stringify(some);
}
