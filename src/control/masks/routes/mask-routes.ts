/**
 * The API routes of masked branches. Rules decide what leaves the source, so whoever sets them must be allowed to mask
 * the source. Other callers can only refresh with the stored rules.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import { parseRules, unreviewedRules, writeRules } from '../../../api/masks/rules-document.ts';
import { StrataError, toStrataError } from '../../../base/errors.ts';
import { reportProgress } from '../../../base/request-progress.ts';
import { type Access, HIDDEN_ERROR } from '../../access/access.ts';
import { requestEntry } from '../../audit/request-audit.ts';
import { currentConsent } from '../../core/consent.ts';
import { restrictMaskSource } from '../../branches/restricting.ts';
import { withPgSettings } from '../../endpoints/pg-settings.ts';
import { doubtfulRules, markAccepted, requireSafe } from '../exposures.ts';
import { draftTables, maskedTables, NO_RULES, previewOf, problemsOf, tryRules, withDecisions } from '../inspection.ts';
import { headOfSource, maskedBranches, sourceOf, type SourceState, storedRules } from '../mask-records.ts';
import { fitToMasks } from '../new-columns.ts';
import { purgeDerived } from '../purge.ts';
import { requireReference, rulesForDraft, rulesForTrial, rulesWithReference, withReference } from '../reference.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { branchCreateFields, rejectUnsupportedFields } from '../../routes/request-fields.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { explainedMasking } from './stale-reasons.ts';

const PROGRESS_INTERVAL_MS = 10_000;

export function registerMasks(api: ApiScope): void {
  const { serve, control } = api;
  registerMaskedBranches(api);
  registerPurge(api);
  const headOf = (source: BranchRow) => {
    control.masks.requireSupported(source);
    return headOfSource(control, source);
  };

  serve('POST /projects/:project/branches/:branch/masks/check', async (request) => {
    const { metadata } = control.context;
    const given = parseRules(request.body.rules);
    const consent = currentConsent();
    const state = await headOf(request.branch);
    if (request.query.sample === 'true') {
      const { rules, warnings } = await rulesForTrial(control, request.access, state, given);
      const tried = await tryRules(control, state, rules);
      const all = [...warnings, ...tried.warnings, ...doubtfulRules(rules, unreviewedRules(request.body.rules))];
      const masked = maskedBranches(metadata, request.project.id).flatMap(({ mask }) =>
        mask.source_branch_id === state.source.id ? mask.id : [],
      );
      return { ...tried, warnings: markAccepted(metadata, all, { rules, consent }, masked) };
    }
    // This check precedes each refresh with rules. It reads no rows, so the seeds do not change its result.
    const stored = rulesWithReference(metadata, state.source, given.reference);
    const rules = await withReference(control, request.access, state, given, stored);
    return { problems: await problemsOf(control, state, rules), warnings: [] };
  });

  serve('POST /projects/:project/branches/:branch/masks/preview', async (request) => {
    request.access.requireOnBranch('rows.read', request.params.project, request.params.branch);
    const given = parseRules(request.body.rules);
    const state = await headOf(request.branch);
    const { rules } = await rulesForTrial(control, request.access, state, given);
    return previewOf(control, state, rules, request.body);
  });

  serve('GET /projects/:project/branches/:branch/masks/suggestions', async (request) => {
    const state = await headOf(request.branch);
    // Other callers can only propose rules. They may not know the reference, which has no seeds for their columns.
    const isProposal = !request.access.may('masks.manage', request.branch);
    const rules = isProposal ? NO_RULES : await rulesForDraft(control, request.access, state, request.query.reference);
    return withDecisions(await fitToMasks(control, state, await draftTables(control, state, rules), isProposal));
  });
}

function registerMaskedBranches({ serve, show, control }: ApiScope): void {
  const { masks, branches, context } = control;
  const { metadata } = context;
  const masking = (access: Access, { project_id: projectId, id }: BranchRow) =>
    explainedMasking(control, access, masks.get(projectId, id));

  serve('POST /projects/:project/masked_branches', async ({ project, body, access }) => {
    const { branch: { parent_id: sourceId = branches.defaultBranch(project.id).id, ...asked } = {}, endpoints = [] } =
      body;
    access.requireOnBranch('masks.manage', project.id, sourceId);
    rejectUnsupportedFields({ endpoints }, branchCreateFields);
    if (endpoints.some(({ type }) => type === 'read_write')) {
      const next = 'request a read_only endpoint, and create a child branch for writing';
      throw new StrataError('bad-request', `a masked branch cannot have a read-write endpoint: ${next}`);
    }
    const [given, consent] = [parseRules(body.rules), currentConsent()];
    const source = branches.ready(project.id, sourceId);
    const checked = await Promise.all(endpoints.map((each) => withPgSettings(context, source, each)));
    masks.requireSupported(source);
    const state = await headOfSource(control, source);
    const rules = await withReference(control, access, state, given);
    const unreviewed = unreviewedRules(body.rules);
    const accepted = await requireSafe(control, state, { rules, isGiven: true, unreviewed, consent });
    const secret = await masks.tryNew(state, rules);
    branches.refuseNameInUse(project.id, asked.name);
    await restrictMaskSource(control, access, source);
    const fields = { ...asked, secret, refreshSeconds: body.refresh_interval_seconds };
    const created = masks.create(project, source, fields, checked);
    const options = { rules: () => Promise.resolve(rules), accepted, consent, onProgress: progressReporter() };
    const { run, operationId } = await masks.refresh(created, options).catch((error: unknown) => {
      if (!control.endpoints.lifecycle.isClosed && metadata.byId('branches', created.id)?.deleted_at === null) {
        branches.remove(created);
      }
      throw error;
    });
    return {
      ...show.change({ branch: branches.get(project.id, created.id), operationIds: [operationId] }),
      masking: masking(access, created),
      run,
      endpoints: show.endpoints(control.endpoints.records.ofBranch(created.id)),
    };
  });

  serve('GET /projects/:project/masked_branches', ({ project, access }) => ({
    masked_branches: maskedBranches(metadata, project.id)
      .filter(({ branch }) => access.sees(branch.id))
      .map((each) => explainedMasking(control, access, each)),
  }));

  serve('POST /projects/:project/branches/:branch/refresh', async ({ params, body, access }) => {
    const masked = masks.refreshable(params.project, params.branch);
    const { rules: document, full: isFull } = body ?? {};
    const [rereads, consent] = [body?.reread_reference === true, currentConsent()];
    const acceptsRisks = Object.values(consent.acceptance).some((accepted) => accepted !== false);
    if (document !== undefined || rereads || isFull === true || acceptsRisks) {
      access.requireOnBranch('masks.manage', params.project, sourceOf(metadata, masked).id);
    }
    const given = document && parseRules(document);
    const rulesFor = (state: SourceState) => {
      const stored = storedRules(metadata, masked.branch.id);
      const rules = rereads ? requireReference(given ?? stored) : given!;
      return withReference(control, access, state, rules, rereads ? undefined : stored);
    };
    const options = {
      rules: given !== undefined || rereads ? rulesFor : undefined,
      unreviewed: document && unreviewedRules(document),
      isFull,
      consent,
      onProgress: progressReporter(),
    };
    const { run, operationId } = await masks.refresh(masked.branch, options).catch((error: unknown) => {
      if (access.seesErrorsOf(params.project, params.branch)) throw error;
      throw new StrataError(toStrataError(error).code, `the refresh of branch ${masked.branch.name} ${HIDDEN_ERROR}`);
    });
    return { masking: masking(access, masked.branch), run, operations: show.operations([operationId]) };
  });

  serve('GET /projects/:project/branches/:branch/masks', async ({ params }) => ({
    tables: await maskedTables(control, masks.get(params.project, params.branch)),
  }));

  serve('GET /projects/:project/branches/:branch/masks/rules', ({ params, access }) => {
    const { branch, mask } = masks.get(params.project, params.branch);
    // Constants and SQL can quote the source's values, also after it is gone.
    if (metadata.byId('branches', mask.source_branch_id) === undefined) {
      access.requireOnProject('masks.manage', params.project);
    } else access.requireOnBranch('masks.manage', params.project, mask.source_branch_id);
    const rules = storedRules(metadata, branch.id);
    if (rules !== undefined) return { rules: writeRules(rules) };
    throw new StrataError('conflict', `branch ${branch.name} has no rules yet: wait until its first copy has begun`);
  });

  serve('PATCH /projects/:project/branches/:branch/masks', (request) => {
    const { branch } = masks.refreshable(request.params.project, request.params.branch);
    metadata.update('masked_branches', branch.id, { refresh_seconds: request.body.refresh_interval_seconds });
    return { masking: masking(request.access, branch) };
  });
}

function registerPurge({ serve, show, control }: ApiScope): void {
  serve('POST /projects/:project/branches/:branch/masks/purge', async (request) => {
    const { params, body, access } = request;
    const branch = control.branches.ready(params.project, params.branch);
    const { mask } = control.masks.get(params.project, params.branch);
    access.requireOnBranch('masks.manage', params.project, mask.source_branch_id);
    const { operationIds, ...purged } = await purgeDerived(control, branch, body, {
      onProgress: progressReporter(),
      onDestroyed: ({ id, name, kind }) => {
        const named = kind === 'snapshot' ? 'snapshot' : 'branch';
        const entity = { project_id: branch.project_id, [`${named}_id`]: id, [`${named}_name`]: name };
        control.context.audit.add({ ...requestEntry(request, access, 'change', entity), status: 200 });
      },
    });
    return { ...purged, operations: show.operations(operationIds) };
  });
}

/** Returns a callback that passes the progress of a slow copy on to the client of the current request. */
function progressReporter(): (text: string) => void {
  let reportedMs = performance.now();
  return AsyncLocalStorage.bind((text: string) => {
    if (performance.now() - reportedMs < PROGRESS_INTERVAL_MS) return;
    reportedMs = performance.now();
    reportProgress(text);
  });
}
