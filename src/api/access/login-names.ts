/**
 * The user name of a connection string: a role, with suffixes for the proxy. Clients can lose the options or the host
 * of a string, but each client sends its user name. Postgres gets only the role.
 *
 *   ROLE[.strata-HOLDER][.ENDPOINT][.strata-past]
 *
 * The shim looks for the same suffixes in the startup packets of TLS clients (compute/shim/sessions/handback.c).
 */

export interface LoginName {
  readonly role: string;
  /** `key-ID` or `user-ID`, if the password is that holder's own (control/access/personal-logins.ts). */
  readonly holder?: string | undefined;
  /** The read-only endpoint, so that its client never reaches the default branch's primary instead. */
  readonly endpointId?: string | undefined;
  /** True if the connection must specify a point in time. */
  readonly isPast?: boolean;
}

const PAST_SUFFIX = '.strata-past';
const LOGIN_NAME =
  /^(.+?)(?:\.strata-(key-\d{1,15}|user-[0-9a-f]{8}))?(?:\.(ep-[a-z]+-[a-z]+-\d{8}))?(\.strata-past)?$/s;

export function formatLoginName({ role, holder, endpointId }: Omit<LoginName, 'isPast'>): string {
  return [role, holder && `strata-${holder}`, endpointId].filter((part) => part !== undefined).join('.');
}

export function parseLoginName(name: string): LoginName {
  const [, role = name, holder, endpointId, past] = LOGIN_NAME.exec(name) ?? [];
  return { role, holder, endpointId, isPast: past !== undefined };
}

/** Returns a connection string that the proxy rejects unless its options specify a point in time. */
export function requiringPast(uri: string): string {
  return uri.replace(/^\w+:\/\/[^:@]+/, `$&${PAST_SUFFIX}`);
}

/** If the connection string has a personal login, returns the words that say when it stops working. */
export function personalLoginEnd(uri: string): string | undefined {
  const { holder } = parseLoginName(URL.parse(uri)?.username ?? '');
  if (holder === undefined) return undefined;
  return holder.startsWith('key') ? 'when the API key expires or loses access' : 'when you lose access';
}
