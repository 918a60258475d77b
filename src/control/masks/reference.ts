/**
 * Reads the reference that masking rules name. It is read once, and its digests are stored with the rules, so later
 * writes to its branch, and its deletion, change nothing.
 */
import { parseRules } from '../../api/masks/rules-document.ts';
import type { MaskRules } from '../../api/masks/rules.ts';
import type { MaskWarning } from '../../api/v2/masks/masks.ts';
import type { SeedRequest, SeedsByDatabase } from '../../api/masks/seeds.ts';
import { StrataError } from '../../base/errors.ts';
import type { Access } from '../access/access.ts';
import { holdersOf } from '../access/lineage.ts';
import { IS_VISIBLE } from '../metadata/conditions.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { NO_RULES, withComputeAt } from './inspection.ts';
import { headOfSource, maskedBranches, type MaskParts, type SourceState, storedRules } from './mask-records.ts';

const HINT = 'run the migrations and seeds in a new project ("strata projects create seeds"), and name that project';

/** Returns the rules with the seeds of their reference. If `stored` names the same reference, it is not read again. */
export async function withReference(
  parts: MaskParts,
  access: Access,
  state: SourceState,
  rules: MaskRules,
  stored?: MaskRules,
): Promise<MaskRules> {
  const { reference } = rules;
  if (reference === undefined) return rules;
  const seeds = new Map(
    stored?.reference === reference
      ? stored.databases.map(({ name, seeds }) => [name, seeds] as const)
      : await take(parts, access, state, reference),
  );
  const databases = rules.databases.map((each) => {
    const { seeds: _, ...database } = each;
    const own = seeds.get(database.name);
    return own === undefined ? database : { ...database, seeds: own };
  });
  return { ...rules, databases };
}

/**
 * Reads the reference as a new masked branch would. If it no longer exists, only an existing branch can use the rules,
 * so its seeds apply, with a warning.
 */
export async function rulesForTrial(parts: MaskParts, access: Access, state: SourceState, given: MaskRules) {
  const stored = rulesWithReference(parts.context.metadata, state.source, given.reference);
  try {
    return { rules: await withReference(parts, access, state, given), warnings: [] };
  } catch (error) {
    if (stored === undefined || !(error instanceof StrataError) || error.code !== 'not-found') throw error;
    const problem = `the reference "${given.reference}" does not exist, so a new masked branch cannot use it`;
    const message = `${problem}: the check used the seeds that an existing masked branch has read`;
    const warning: MaskWarning = { kind: 'uncertain', database: given.databases[0]?.name ?? '', message };
    return { rules: await withReference(parts, access, state, given, stored), warnings: [warning] };
  }
}

/** Returns rules that have only the seeds of a reference, for drafting the others. */
export async function rulesForDraft(parts: MaskParts, access: Access, state: SourceState, reference?: string) {
  if (reference === undefined) return NO_RULES;
  const { metadata } = parts.context;
  parseRules({ reference, databases: {} });
  const stored = rulesWithReference(metadata, state.source, reference)?.databases;
  const all = stored ?? (await take(parts, access, state, reference)).map(([name, seeds]) => ({ name, seeds }));
  return { databases: all.flatMap(({ name, seeds }) => (seeds === undefined ? [] : { name, tables: [], seeds })) };
}

/** Returns the rules, or throws if they name no reference. */
export function requireReference(rules: MaskRules | undefined): MaskRules {
  if (rules?.reference !== undefined) return rules;
  throw new StrataError('conflict', 'the masking rules have no reference to read: add "reference: NAME" to them');
}

/** Returns the rules of a masked branch of the source that has read this reference, if there is one. */
export function rulesWithReference(metadata: Metadata, source: BranchRow, reference: string | undefined) {
  return (reference === undefined ? [] : maskedBranches(metadata, source.project_id))
    .filter(({ mask }) => mask.source_branch_id === source.id)
    .map(({ branch }) => storedRules(metadata, branch.id))
    .find((rules) => rules?.reference === reference);
}

/** Reads a reference, and returns its seeds for the databases of the source. */
async function take(parts: MaskParts, access: Access, state: SourceState, name: string) {
  const branch = findReference(parts.context.metadata, access, state.source, name);
  access.requireOnBranch('rows.read', branch.project_id, branch.id);
  if (mayHaveRealRows(parts, branch, state.source)) {
    const problem = `branch ${branch.name} may have the rows of ${state.source.name}, which would all be kept`;
    throw new StrataError('conflict', `cannot use "${name}" as the reference, because ${problem}: ${HINT}`);
  }
  const read = (at: SourceState, request: SeedRequest): Promise<SeedsByDatabase> =>
    withComputeAt(parts, at, (endpointId) => parts.context.masker.takeSeeds(endpointId, request));
  // With the same salt, an unchanged reference has the same digests, and needs neither a full copy nor a purge.
  const taken = await read(await headOfSource(parts, branch), { salt: state.source.project_id });
  const seeds = await read(state, { taken });
  if (seeds.length > 0) return seeds;
  const problem = `it has no rows in any table of ${state.source.name}`;
  throw new StrataError('conflict', `cannot use "${name}" as the reference, because ${problem}: ${HINT}`);
}

/** `name` is a branch of the source's project, a project (its default branch), or `PROJECT/BRANCH`. IDs work too. */
function findReference(metadata: Metadata, access: Access, source: BranchRow, name: string): BranchRow {
  const [projectName, ...rest] = name.split('/') as [string, ...string[]];
  const named = db.selectFrom('projects').select('id');
  const projectIds = metadata
    .all(named.where((eb) => eb('id', '=', projectName).or('name', '=', projectName)))
    .map(({ id }) => id);
  const branches = db.selectFrom('branches').selectAll().where(IS_VISIBLE);
  const called = (wanted: string) => branches.where((eb) => eb('id', '=', wanted).or('name', '=', wanted));
  const inProject = rest.length === 0 ? branches.where('is_default', '=', 1) : called(rest.join('/'));
  const found = [
    ...metadata.all(called(name).where('project_id', '=', source.project_id)),
    ...projectIds.flatMap((id) => metadata.all(inProject.where('project_id', '=', id))),
  ].filter((branch) => access.may('branch.read', branch));
  if (found.length === 1) return found[0]!;
  if (found.length === 0) {
    const hint = 'name a branch of this project, another project, or PROJECT/BRANCH';
    throw new StrataError('not-found', `the reference "${name}" does not exist: ${hint}`);
  }
  const choices = found.map(({ project_id: projectId, id }) => `${projectId}/${id}`).join(' or ');
  throw new StrataError('conflict', `the reference "${name}" is ambiguous: use ${choices}`);
}

/**
 * In the source's project, only a history that began without rows, and has received none from another history, is safe.
 * In any project, a masked branch shows production's rows, and so does a cluster that was ever followed or imported.
 */
function mayHaveRealRows({ context, branches }: MaskParts, branch: BranchRow, source: BranchRow): boolean {
  const { points } = branches;
  const all = branches.stored(branch.project_id);
  const isOwnProject = branch.project_id === source.project_id;
  if (isOwnProject && (points.schemaCopyOf(branch) === undefined || points.areRelated(branch, source))) return true;
  const copies = (['follows', 'imports'] as const).flatMap((table) =>
    context.metadata.all(db.selectFrom(table).select('timeline_id').where('project_id', '=', branch.project_id)),
  );
  const origins = all
    .filter((each) => each.follow_method !== null || hasMaskedTimeline(each) || (isOwnProject && isApart(each)))
    .map(({ timeline_id: timelineId }) => timelineId)
    .concat(copies.map(({ timeline_id: timelineId }) => timelineId))
    .map((timelineId) => ({ timelineId, lsn: 0 }));
  return holdersOf(context.metadata, branch.project_id, origins).some(({ id }) => id === branch.id);

  function isApart(other: BranchRow): boolean {
    return !points.areRelated(branch, other);
  }
}
