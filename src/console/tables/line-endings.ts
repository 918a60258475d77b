/**
 * Applies the edit of a textarea to its former value. A textarea turns CRLF and CR into LF, so the parts that the user
 * has not changed are taken from `before`.
 */
export function withEdit(before: string, edited: string): string {
  if (!before.includes('\r')) return edited;
  const parts = before.match(/\r\n|[^]/g) ?? [];
  const shown = parts.map((part) => (part.startsWith('\r') ? '\n' : part));
  const sharedMax = Math.min(shown.length, edited.length);
  let [start, end] = [0, 0];
  while (start < sharedMax && shown[start] === edited[start]) start++;
  while (start + end < sharedMax && shown.at(-1 - end) === edited.at(-1 - end)) end++;
  const typed = edited.slice(start, edited.length - end).replaceAll('\n', before.includes('\r\n') ? '\r\n' : '\n');
  return parts.slice(0, start).join('') + typed + parts.slice(parts.length - end).join('');
}
