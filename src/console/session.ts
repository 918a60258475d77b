/** The console's session: an API key in `localStorage`, which only this origin can read. */
import type { Session, SignInBody, SignInPath, SignInResponse } from '../api/access/sign-in.ts';
import { SavedDrafts } from './saved-drafts.ts';
import { forgetQueries } from './query-storage.ts';

const KEY = 'strata-key';
/** The page to return to after single sign-on, in `sessionStorage`. */
const RETURN_TO = 'strata-return-to';

let key = localStorage.getItem(KEY) ?? undefined;

/** Reads the stored key, because the user can sign out in another tab. */
export const rulesDrafts = new SavedDrafts(localStorage, () => localStorage.getItem(KEY) !== null);

export function currentKey(): string | undefined {
  return key;
}

export function forgetKey(): void {
  localStorage.removeItem(KEY);
  key = undefined;
  rulesDrafts.removeAll();
  forgetQueries();
}

export function keepSession(session: Session): void {
  key = session.key;
  localStorage.setItem(KEY, key);
}

/**
 * Returns a parameter from the URL fragment of the link that opened the console, such as a sign-in code
 * (api/access/sign-in.ts).
 */
export function linkValue(name: 'sign-in' | 'invitation' | 'login' | 'sso'): string | undefined {
  return location.hash.startsWith('#/')
    ? undefined
    : (new URLSearchParams(location.hash.slice(1)).get(name) ?? undefined);
}

/** Calls a route that needs no key. Rejects with the server's message. */
export async function callSignIn<Path extends SignInPath>(
  path: Path,
  body: SignInBody<Path>,
): Promise<SignInResponse<Path>> {
  const response = await fetch(path, {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(body),
  });
  const answer = (await response.json()) as SignInResponse<Path> & { readonly message?: string };
  if (response.ok) return answer;
  throw new Error(answer.message ?? response.statusText);
}

/**
 * Starts single sign-on by sending the browser to the identity provider. The provider returns only to `origin`, so a
 * console that was opened at another address first redirects to `origin`.
 */
export async function beginSingleSignOn(origin: string, invitation: string | undefined): Promise<void> {
  if (origin !== location.origin) return location.assign(`${origin}/${location.hash}`);
  const { url } = await callSignIn('/console/sso', invitation === undefined ? {} : { invitation });
  sessionStorage.setItem(RETURN_TO, invitation === undefined ? location.hash : '');
  location.assign(url);
}

/** Exchanges the sign-in code or the identity provider's response in the URL, if any, for an API key. */
export async function signIn(): Promise<void> {
  const [code, query] = [linkValue('sign-in'), linkValue('sso')];
  if (query !== undefined) {
    history.replaceState(null, '', `${location.pathname}${sessionStorage.getItem(RETURN_TO) ?? ''}`);
    keepSession(await callSignIn('/console/sso/finish', { query }));
  } else if (code !== undefined) {
    history.replaceState(null, '', location.pathname);
    await callSignIn('/console/sign-in', { code }).then(keepSession, (error: unknown) => {
      // Ignore a failed sign-in if this browser already has a key. The browser may have used the same sign-in link
      // before.
      if (key === undefined) throw error;
    });
  }
}
