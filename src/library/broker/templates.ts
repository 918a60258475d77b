/**
 * Builds each template once, for processes on any number of machines. Branch names are unique, so they are the lock:
 *
 *   test-build-HASH          its creator is running the setup; others wait
 *   test-template-HASH       the same branch, renamed once it is complete and has no endpoint
 *   test-failure-HASH-ID     the error of the build with that ID, for the processes that waited for it
 *
 * A build whose expiry is no longer renewed loses its name, and another process builds. If the first builder was only
 * paused, both finish, and the second rename fails. Only a complete branch ever has a template's name.
 */
import { createHash } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import { ignoring } from './api.ts';
import { sleep } from './clock.ts';
import type { Claim, Database } from './session.ts';
import { HOLD_MS, HOUR_MS, type TestBranch, type TestBranches } from './test-branches.ts';

export const BUILD_PREFIX = 'test-build-';
const TEMPLATE_PREFIX = 'test-template-';
const FAILURE_PREFIX = 'test-failure-';
/** A template expires this long after its last use. */
const TEMPLATE_LIFETIME_MS = 7 * 24 * HOUR_MS;
const FAILURE_LIFETIME_MS = 60_000;
const ABANDONED_AFTER_MS = 60_000;
const POLL_MS = 100;
/**
 * How many times to retry if the platform refuses to create the branch in which a template is built. Refusals are not
 * counted while another process is building the same template.
 */
const REJECTIONS_MAX = 100;
const NOTE_LENGTH_MAX = 1000;

export async function claimTemplate(branches: TestBranches, inputHash: string, signal: AbortSignal): Promise<Claim> {
  let listed = await branches.list();
  await branches.purgeExpired(listed);
  const parent = await branches.defaultBranch();
  // Include the parent's timeline ID, so that a restore or major upgrade of the parent invalidates the template.
  // Include the owner, because a user or sandbox key cannot change another's branches.
  // A restriction of the parent extends to its templates, so it invalidates them too.
  const inputs = `${parent.timeline_id} ${inputHash}${await branches.owner()}${parent.restricted === true ? '!' : ''}`;
  const hash = createHash('sha256').update(inputs).digest('hex').slice(0, 24);
  let awaitedId: string | undefined;
  let rejectionCount = 0;
  for (; ; listed = await branches.list(hash)) {
    signal.throwIfAborted();
    const template = named(listed, TEMPLATE_PREFIX + hash);
    if (template !== undefined) {
      await branches.retain(template.id, template.name, TEMPLATE_LIFETIME_MS).catch(ignoring('conflict'));
      return { kind: 'built', id: template.id };
    }
    const failure = named(listed, `${FAILURE_PREFIX}${hash}-${awaitedId}`);
    if (failure !== undefined) throw new StrataError('conflict', `the setup of the template failed: ${failure.note}`);
    const build = named(listed, BUILD_PREFIX + hash);
    if (build === undefined) {
      const own = await branches.hold(parent.id, BUILD_PREFIX + hash).catch(async (error: unknown) => {
        ignoring('conflict', 'locked')(error);
        awaitedId = named(await branches.list(hash), BUILD_PREFIX + hash)?.id;
        if (awaitedId === undefined && ++rejectionCount > REJECTIONS_MAX) throw error;
      });
      if (own !== undefined) {
        // Check for the template again, because another process may have finished building it since the branches were
        // listed.
        if (named(await branches.list(hash), TEMPLATE_PREFIX + hash) === undefined) return { kind: 'build', ...own };
        await branches.delete(own.id);
      }
    } else if (Date.parse(build.expires_at ?? '') - HOLD_MS > branches.nowMs() - ABANDONED_AFTER_MS) {
      awaitedId = build.id;
    } else {
      await branches.rename(build.id, `${build.name}-${build.id}`).catch(ignoring('not-found'));
    }
    await sleep(POLL_MS);
  }
}

/**
 * Turns a branch whose setup has finished into the template, by renaming it. Returns the template's branch ID. If
 * another process finished the same template first, this returns the ID of that process's branch instead.
 */
export async function finishTemplate(branches: TestBranches, build: Database): Promise<string> {
  const name = build.name.replace(BUILD_PREFIX, TEMPLATE_PREFIX);
  try {
    await branches.freeze(build);
    await branches.retain(build.id, name, TEMPLATE_LIFETIME_MS);
    return build.id;
  } catch (error) {
    const template = named(await branches.list(name), name);
    if (template?.id !== build.id) await branches.delete(build.id);
    if (template === undefined) throw error;
    return template.id;
  }
}

export async function failTemplate(branches: TestBranches, build: Database, message: string): Promise<void> {
  const name = `${build.name.replace(BUILD_PREFIX, FAILURE_PREFIX)}-${build.id}`;
  // Mask the password, because read-only API keys can read the stored error message.
  const note = message.replaceAll(new URL(build.url).password, '***').slice(0, NOTE_LENGTH_MAX);
  await branches.leaveNote(name, note, FAILURE_LIFETIME_MS).finally(() => branches.delete(build.id));
}

function named(branches: readonly TestBranch[], name: string): TestBranch | undefined {
  return branches.find((branch) => branch.name === name && branch.recovery === undefined);
}
