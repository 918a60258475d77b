/** The console's session: an API key in `localStorage`, which only this origin can read. */
const KEY = 'strata-key';
const CODE = /^#sign-in=([\w-]+)$/;

let key = localStorage.getItem(KEY) ?? undefined;

export function currentKey(): string | undefined {
  return key;
}

export function forgetKey(): void {
  localStorage.removeItem(KEY);
  key = undefined;
}

/**
 * Exchanges the single-use sign-in code in the URL, if any, for an API key. Resolves to an error message if that fails.
 */
export async function signIn(): Promise<string | undefined> {
  const code = CODE.exec(location.hash)?.[1];
  if (code === undefined) return undefined;
  history.replaceState(null, '', location.pathname);
  const response = await fetch('/console/sign-in', {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify({ code }),
  });
  const answer = (await response.json()) as { key?: string; message?: string };
  if (answer.key === undefined) return key === undefined ? answer.message : undefined;
  key = answer.key;
  localStorage.setItem(KEY, key);
  return undefined;
}
