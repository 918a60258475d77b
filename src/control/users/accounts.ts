/** Assembles the parts that manage users and sign them in. */
import { X509Certificate } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import type { SignInConfig } from '../../api/access/sign-in.ts';
import type { ApiKeys } from '../core/api-keys.ts';
import type { ControlContext } from '../core/context.ts';
import type { ScheduledJobs } from '../scheduled-jobs.ts';
import type { Withdrawals } from '../withdrawals.ts';
import { Identities } from './identities.ts';
import { IdentityProvider } from './identity-provider.ts';
import { Invitations } from './invitations.ts';
import { ProviderChecks, type Sso } from './provider-checks.ts';
import { Sessions } from './sessions.ts';
import { Users } from './users.ts';

export interface AccountsConfig extends SignInConfig {
  /** The file of the platform's own root certificate. Undefined if the API presents the operator's certificate. */
  readonly rootCertificateFile?: string | undefined;
}

interface AccountsParts {
  readonly context: ControlContext;
  readonly apiKeys: ApiKeys;
  readonly withdrawals: Withdrawals;
  readonly dueWork: ScheduledJobs;
}

export class Accounts {
  readonly config: AccountsConfig;
  readonly users: Users;
  readonly invitations: Invitations;
  readonly identities: Identities;
  readonly sessions: Sessions;
  /** Undefined unless single sign-on is configured. */
  readonly sso: Sso | undefined;

  constructor({ context, apiKeys, withdrawals, dueWork }: AccountsParts, config: AccountsConfig = {}) {
    const { metadata, now } = context;
    this.config = config;
    this.users = new Users(metadata, now);
    this.invitations = new Invitations(metadata, this.users, apiKeys, now);
    this.identities = new Identities(context, this.users, withdrawals);
    this.sessions = new Sessions(metadata, apiKeys, now);
    const { oidc, publicUrl } = config;
    if (oidc && publicUrl !== undefined) this.sso = { config: oidc, provider: new IdentityProvider(oidc, publicUrl) };
    const checks = new ProviderChecks(context, this.identities, this.sso);
    dueWork.add('check with the identity provider', () => checks.runIfDue());
  }

  /** Returns a path of the console, and its whole URL if the platform has a public URL. */
  link(path: string): { readonly path: string; readonly url?: string } {
    const { publicUrl } = this.config;
    return publicUrl === undefined ? { path } : { path, url: `${publicUrl}${path}` };
  }

  /**
   * Returns the root certificate of the platform's own certificate authority, with which clients can verify the API.
   * Undefined if the platform has no such certificate.
   */
  rootCertificate(): X509Certificate | undefined {
    const { rootCertificateFile: file } = this.config;
    return file !== undefined && existsSync(file) ? new X509Certificate(readFileSync(file)) : undefined;
  }
}
