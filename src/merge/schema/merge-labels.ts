/** The labels of an enum that both sides have changed. */

export const LABELS_REMAIN = 'new enum labels are committed first, so they remain if the merge fails or is undone';

/** Ours', but for those that theirs has dropped, with theirs' new ones: each before the label that follows it there, and so behind ours' new ones in that place. */
export function mergeLabels(base: readonly string[], theirs: readonly string[], ours: readonly string[]): string[] {
  const labels = ours.filter((label) => theirs.includes(label) || !base.includes(label));
  for (const [at, label] of theirs.entries()) {
    if (base.includes(label) || labels.includes(label)) continue;
    const next = theirs.slice(at).find((each) => labels.includes(each));
    labels.splice(next === undefined ? labels.length : labels.indexOf(next), 0, label);
  }
  return labels;
}

/** Whether the second has all of the first, in that order. */
export function areAmong(some: readonly string[], all: readonly string[]): boolean {
  return JSON.stringify(all.filter((label) => some.includes(label))) === JSON.stringify(some);
}
