/** The extensions that the operator has allowed for all projects. They are stored, and each agent gets a copy. */
import { ALLOWED_NAME } from '../../api/settings/extensions.ts';
import { StrataError } from '../../base/errors.ts';
import { PRELOAD_LIBRARIES } from '../../api/settings/preload-libraries.ts';
import type { ControlContext } from '../core/context.ts';
import { preloadLibrariesOf } from '../endpoints/compute-specs.ts';
import { db } from '../metadata/query.ts';
import { Settings } from '../metadata/settings.ts';

/** Stores the change, and applies it to the running computes. Returns the new list. Idempotent. */
export async function changeAllowedExtensions(
  { metadata, computeAdmin }: ControlContext,
  { allow = [], disallow = [] }: { readonly allow?: readonly string[]; readonly disallow?: readonly string[] },
): Promise<readonly string[]> {
  const wrong = [...allow, ...disallow].find((name) => !ALLOWED_NAME.test(name));
  if (wrong !== undefined) {
    const step = '"strata extensions" lists the names';
    throw new StrataError('bad-request', `${JSON.stringify(wrong)} is not a valid extension name: ${step}`);
  }
  const settings = new Settings(metadata);
  const names = [...new Set([...settings.allowedExtensions, ...allow])].filter((name) => !disallow.includes(name));
  const isLost = (library: string): boolean => {
    const givers = [library, library.replace(/_bgw$/, '')];
    const isAmong = (list: readonly string[]): boolean => givers.some((name) => list.includes(name));
    return isAmong(settings.allowedExtensions) && !isAmong([...names, ...PRELOAD_LIBRARIES.map(({ name }) => name)]);
  };
  const projects = db.selectFrom('projects').select(['name', 'settings']).where('deleted_at', 'is', null);
  for (const project of disallow.length === 0 ? [] : metadata.all(projects)) {
    const library = preloadLibrariesOf(project).preloadLibraries?.find(isLost);
    if (library === undefined) continue;
    const step = `remove it first with "strata projects update ${project.name} --preload"`;
    throw new StrataError('conflict', `project ${project.name} preloads ${library}: ${step}`);
  }
  settings.set('allowed-extensions', JSON.stringify(names.sort()));
  await computeAdmin.allowExtensions(names);
  return names;
}
