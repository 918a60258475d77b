/**
 * The agent's access to storage. The agent's own token grants access to no timeline. It gets tokens for each timeline
 * from the control plane.
 */
import type { Logger } from '../base/log.ts';
import type { TimelineTokens, TokenHolder } from '../base/trust/credentials.ts';
import { keepFresh } from '../base/trust/renewal.ts';

export interface TimelineCredentialsOptions {
  /** Requests a timeline's tokens from the control plane. */
  readonly fetch: (timelineId: string) => Promise<TimelineTokens>;
  /** The agent's identity, which determines whether storage is reached over TLS. */
  readonly identity: Pick<TokenHolder, 'roots'>;
  readonly log: Logger;
}

/** The access tokens for reading and writing one timeline in storage. They are renewed until `release` is called. */
export interface TimelineAccess {
  readonly read: TokenHolder;
  readonly write: TokenHolder;
  /**
   * Calls `listener` with the token for reading the timeline, now and after each renewal. It replaces the previous
   * listener.
   */
  follow(listener: (readToken: string) => void): void;
  release(): void;
}

export class TimelineCredentials {
  readonly #options: TimelineCredentialsOptions;

  constructor(options: TimelineCredentialsOptions) {
    this.#options = options;
  }

  /**
   * Obtains the timeline's storage tokens, and renews them until the caller releases them. Starts with the tokens
   * `given` if there are any, and otherwise fetches them.
   */
  async hold(timelineId: string, given?: TimelineTokens): Promise<TimelineAccess> {
    const { fetch, identity, log } = this.#options;
    let tokens = given ?? (await fetch(timelineId));
    let listener: ((readToken: string) => void) | undefined;
    const renew = async (): Promise<string> => {
      tokens = await fetch(timelineId);
      listener?.(tokens.read);
      return tokens.read;
    };
    const stop = keepFresh(tokens.read, renew, log);
    const holderOf = (kind: keyof TimelineTokens): TokenHolder => ({
      get token() {
        return tokens[kind];
      },
      get roots() {
        return identity.roots;
      },
    });
    return {
      read: holderOf('read'),
      write: holderOf('write'),
      follow: (next) => {
        listener = next;
        next(tokens.read);
      },
      release: () => {
        listener = undefined;
        stop();
      },
    };
  }

  /** Keeps the timeline's storage tokens renewed while `work` runs. */
  async during<T>(timelineId: string, work: (access: TimelineAccess) => Promise<T>): Promise<T> {
    const access = await this.hold(timelineId);
    try {
      return await work(access);
    } finally {
      access.release();
    }
  }
}
