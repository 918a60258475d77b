/**
 * Personal logins to production, for users and API keys whose access can end without a request: by an expiry, or at the
 * identity provider. No person can then decide to replace the role's password, which the application uses too. Such a
 * holder therefore gets another password for the role, which only the proxy accepts (proxy/pool/personal-logins.ts).
 *
 * The password is not stored. It is derived from the platform's key, the holder, the role's verifier and a *grant*. A
 * grant is recorded and withdrawn like a seen password, so a withdrawn login never returns with the holder's rights.
 */
import { LRUCache } from 'lru-cache';
import type { PersonalLogin } from '../../api/wake.ts';
import { scramVerifier } from '../../postgres/auth/passwords.ts';
import { keysOfPassword, maskKeys, parseVerifier } from '../../postgres/scram.ts';
import { lastingKeyOf } from '../core/api-keys.ts';
import type { ControlContext } from '../core/context.ts';
import { isProductionHome } from '../core/production.ts';
import type { ApiKeyRow, BranchRow, Metadata, RoleRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';
import { Access } from './access.ts';
import { GRANT_PREFIX } from './known-passwords.ts';
import { mayConnect, recordGrant } from './seen-passwords.ts';
import { isWithdrawnEverywhere } from './withdrawn-passwords.ts';

const PASSWORD_LENGTH = 24;
const USER_ID_LENGTH = 8;
const CACHED_MAX = 1000;

export class PersonalLogins {
  readonly #context: ControlContext;
  /** The results of `#hash` by personal password, because hashing takes milliseconds. */
  readonly #hashed = new LRUCache<string, Promise<PersonalLogin | undefined>>({ max: CACHED_MAX });

  constructor(context: ControlContext) {
    this.#context = context;
  }

  /** Returns the caller's name as a holder, or undefined if the caller gets the roles' own passwords on the branch. */
  holderOf({ key, user }: Access, branch: BranchRow): string | undefined {
    const { metadata } = this.#context;
    const lasting = holdingKeyOf(metadata, key);
    const expires = typeof lasting?.expires_at === 'number';
    if (!isProductionHome(branch) || !(expires || dependsOnProvider(metadata, key.user_id))) return undefined;
    if (metadata.byId('projects', branch.project_id)!.store_passwords === 0) return undefined;
    if (clusterVersionObstacle(metadata) !== undefined) return undefined;
    return lasting === undefined ? `user-${user!.id.slice(0, USER_ID_LENGTH)}` : `key-${lasting.id}`;
  }

  /** Returns the holder's password for the role, and records that the caller has it. */
  issue(access: Access, holder: string, branch: BranchRow, role: RoleRow): string {
    const { metadata, now } = this.#context;
    const grant = grantOf(metadata, holder, branch);
    recordGrant(metadata, access, branch, grant.name, now());
    return this.#password(holdingKeyOf(metadata, access.key)?.hash ?? access.user!.id, role, grant.number);
  }

  /** Returns what the proxy needs to check the holder's password, or undefined if the holder may not connect now. */
  async find(
    holder: string,
    branch: BranchRow,
    role: RoleRow,
    ownPassword: string,
  ): Promise<PersonalLogin | undefined> {
    const identity = this.#identityOf(holder, branch);
    if (identity === undefined) return undefined;
    const password = this.#password(identity, role, grantOf(this.#context.metadata, holder, branch).number);
    if (!this.#hashed.has(password)) this.#hashed.set(password, this.#hash(password, role, ownPassword));
    return this.#hashed.get(password);
  }

  /** Returns a text that no other holder has ever had, if the holder may connect to the branch. */
  #identityOf(holder: string, branch: BranchRow): string | undefined {
    const { metadata, now } = this.#context;
    const [kind, id] = holder.split('-') as [string, string];
    if (kind === 'user') {
      const user = metadata.get(db.selectFrom('users').selectAll().where('id', 'like', `${id}%`));
      return user !== undefined && mayConnect(metadata, user, branch) ? user.id : undefined;
    }
    const key = metadata.byId('api_keys', Number(id));
    if (key === undefined || (key.expires_at ?? Infinity) <= now()) return undefined;
    return new Access(metadata, key).may('branch.connect', branch) ? key.hash : undefined;
  }

  #password(identity: string, role: RoleRow, grantNumber: number): string {
    const purpose = JSON.stringify(['personal login', identity, role.name, role.scram_verifier, grantNumber]);
    return this.#context.secrets.derive(purpose).toString('hex').slice(0, PASSWORD_LENGTH);
  }

  async #hash(password: string, role: RoleRow, ownPassword: string): Promise<PersonalLogin | undefined> {
    const own = parseVerifier(role.scram_verifier);
    if (own === undefined) return undefined;
    // A fixed salt gives each control plane the same verifier, by which the proxy recognizes an unchanged login.
    const verifier = await scramVerifier(password, Buffer.from(own.salt, 'base64'));
    const [keys, ownKeys] = await Promise.all([
      keysOfPassword(password, parseVerifier(verifier)!),
      keysOfPassword(ownPassword, own),
    ]);
    if (keys === undefined || ownKeys === undefined) return undefined;
    const { clientKey, serverKey } = maskKeys(ownKeys, keys);
    return { verifier, maskedClientKey: clientKey.toString('base64'), maskedServerKey: serverKey.toString('base64') };
  }
}

/** Like `lastingKeyOf`, but the session of an invited user does not share the login of the key that invited them. */
function holdingKeyOf(metadata: Metadata, key: ApiKeyRow): ApiKeyRow | undefined {
  const lasting = lastingKeyOf(metadata, key);
  return lasting === undefined || lasting.user_id === key.user_id ? lasting : key;
}

/** Returns true for a user of single sign-on, and for a user with a role that ends with another user's group. */
function dependsOnProvider(metadata: Metadata, userId: string | null): boolean {
  if (userId === null) return false;
  if (typeof metadata.byId('users', userId)?.subject === 'string') return true;
  return metadata.has(db.selectFrom('conditional_roles').select('role').where('user_id', '=', userId));
}

/** Returns the holder's first grant for the branch that is not withdrawn. */
function grantOf(metadata: Metadata, holder: string, branch: BranchRow): { name: string; number: number } {
  for (let number = 0; ; number++) {
    const name = `${GRANT_PREFIX}${holder} ${branch.id} ${number}`;
    if (!isWithdrawnEverywhere(metadata, branch.project_id, name)) return { name, number };
  }
}
