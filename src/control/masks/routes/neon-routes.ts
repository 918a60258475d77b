/**
 * Neon's routes for anonymized branches. `anonymize` is a refresh with the stored `masking_rules`, and runs in the
 * background. A branch that is created with a read-write endpoint is copied once, and is an ordinary branch afterwards.
 */
import { RiskError } from '../../../api/access/risks.ts';
import type { NeonRule, NeonStatus } from '../../../api/v2/masks/masks.ts';
import { StrataError } from '../../../base/errors.ts';
import { restrictMaskSource } from '../../branches/restricting.ts';
import type { Access } from '../../access/access.ts';
import { type Consent, currentConsent } from '../../core/consent.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import { withPgSettings } from '../../endpoints/pg-settings.ts';
import { requireSafe } from '../exposures.ts';
import { inspect } from '../inspection.ts';
import { headOfSource, type Masked, sourceOf, type SourceState } from '../mask-records.ts';
import { maskingOf } from '../mask-status.ts';
import { completeRules, translateRule } from '../neon-rules.ts';
import type { BranchRow, Metadata } from '../../metadata/metadata.ts';
import { branchCreateFields, rejectUnsupportedFields } from '../../routes/request-fields.ts';
import type { ApiScope } from '../../routes/serve.ts';

const STATES = {
  waiting: 'initialized',
  copying: 'anonymizing',
  refreshing: 'anonymizing',
  ready: 'anonymized',
  stopped: 'error',
} as const;

/** The fields of a new branch that an anonymized branch cannot have. */
const UNSUPPORTED = [
  'parent_lsn',
  'parent_timestamp',
  'archived',
  'restricted',
  'disjoint_sequences',
  'pg_version',
  'upgrade_method',
] as const;

export function registerAnonymizedBranches({ serve, show, control }: ApiScope): void {
  const { masks, branches, context, operations } = control;
  const { metadata } = context;
  /** Throws unless the caller may read and change the rules. */
  const rulesOf = (masked: Masked, access: Access): NeonRule[] => {
    access.requireOnBranch('masks.manage', masked.branch.project_id, sourceOf(metadata, masked).id);
    const { neon_rules: rules } = metadata.byId('masking_rules', masked.branch.id)!;
    if (rules !== null) return JSON.parse(rules) as NeonRule[];
    const next = 'use "strata branches refresh --rules FILE"';
    throw new StrataError('conflict', `the rules of branch ${masked.branch.name} come from a rules file: ${next}`);
  };
  /**
   * Resolves once the refresh is recorded as running, so that a client's next poll cannot see the previous result.
   * Rejects only for risks. Neon's clients learn of other failures from the status.
   */
  const start = async ({ branch }: Masked, rules: readonly NeonRule[], consent: Consent): Promise<void> => {
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const complete = async (state: SourceState) => completeRules(rules, (await inspect(control, state)).tables);
    const refreshed = masks
      .refresh(branch, { rules: complete, consent, onAccepted: resolve })
      .catch((error: unknown) => {
        if (!(error instanceof RiskError)) throw error;
        reject(error);
      });
    operations.inBackground(`anonymization of branch ${branch.id}`, refreshed.finally(resolve));
    await promise;
  };

  /** Rejects the risks that `start` would, before the source is restricted. */
  const rejectRisks = async (source: BranchRow, given: readonly NeonRule[], { acceptance }: Consent): Promise<void> => {
    try {
      const state = await headOfSource(control, source);
      const rules = completeRules(given, (await inspect(control, state)).tables);
      await requireSafe(control, state, { rules, isGiven: true, consent: { acceptance, taken: [] } });
    } catch (error) {
      if (error instanceof RiskError) throw error;
    }
  };

  serve('POST /projects/:project/branch_anonymized', async ({ project, body, access }) => {
    const { branch_create: create = {}, masking_rules: rules = [] } = body ?? {};
    const { branch: asked = {}, endpoints = [] } = create;
    const sourceId = asked.parent_id ?? branches.defaultBranch(project.id).id;
    access.requireOnBranch('masks.manage', project.id, sourceId);
    rejectUnsupportedFields(create, branchCreateFields);
    const unsupported =
      (asked.init_source ?? 'parent-data') === 'parent-data' ? UNSUPPORTED.find((name) => asked[name]) : 'init_source';
    if (unsupported !== undefined) {
      const field = `branch_create.branch.${unsupported}`;
      throw new StrataError('bad-request', `${field} is not supported for an anonymized branch: omit this field`);
    }
    rules.forEach(translateRule);
    const consent = currentConsent();
    const source = branches.ready(project.id, sourceId);
    const checked = await Promise.all(endpoints.map((each) => withPgSettings(context, source, each)));
    const annotation = body?.annotation_value ?? create.annotation_value;
    masks.requireSupported(source);
    branches.refuseNameInUse(project.id, asked.name);
    if (body?.start_anonymization === true && source.restricted === 0) await rejectRisks(source, rules, consent);
    await restrictMaskSource(control, access, source);
    const { id } = metadata.transaction(() => {
      const branch = masks.create(project, source, { ...asked, annotation }, checked);
      metadata.update('masking_rules', branch.id, { neon_rules: JSON.stringify(rules) });
      return branch;
    });
    if (body?.start_anonymization === true) {
      await start(masks.get(project.id, id), rules, consent).catch((error: unknown) => {
        branches.remove(branches.get(project.id, id));
        throw error;
      });
    }
    const { branch, mask } = masks.get(project.id, id);
    return {
      ...show.change({ branch, operationIds: mask.operation_id === null ? [] : [mask.operation_id] }),
      endpoints: show.endpoints(control.endpoints.records.ofBranch(id)),
      roles: [],
      databases: [],
    };
  });

  serve('GET /projects/:project/branches/:branch/masking_rules', ({ params, access }) => ({
    masking_rules: rulesOf(masks.get(params.project, params.branch), access),
  }));

  serve('PATCH /projects/:project/branches/:branch/masking_rules', ({ params, body, access }) => {
    rulesOf(masks.refreshable(params.project, params.branch), access);
    body.masking_rules.forEach(translateRule);
    metadata.update('masking_rules', params.branch, { neon_rules: JSON.stringify(body.masking_rules) });
    return { masking_rules: body.masking_rules };
  });

  serve('POST /projects/:project/branches/:branch/anonymize', async ({ params, access }) => {
    const masked = masks.refreshable(params.project, params.branch);
    const rules = rulesOf(masked, access);
    if (masked.mask.operation_id !== null) {
      throw new StrataError('locked', `branch ${masked.branch.name} is being anonymized: try again afterwards`);
    }
    await start(masked, rules, currentConsent());
    return statusOf(metadata, access, masks.get(params.project, params.branch));
  });

  serve('GET /projects/:project/branches/:branch/anonymized_status', ({ params, access }) =>
    statusOf(metadata, access, masks.get(params.project, params.branch)),
  );
}

function statusOf(metadata: Metadata, access: Access, masked: Masked): NeonStatus {
  const { branch, mask } = masked;
  const { state, error } = maskingOf(metadata, access, masked);
  const endedAt = mask.operation_id === null && mask.ended_at !== null ? formatTimestampMs(mask.ended_at) : undefined;
  return {
    project_id: branch.project_id,
    branch_id: branch.id,
    state: STATES[state],
    created_at: formatTimestampMs(branch.created_at),
    updated_at: endedAt ?? formatTimestampMs(mask.started_at ?? branch.created_at),
    ...(state === 'stopped' && { status_message: error!, failed_at: endedAt! }),
    ...(mask.started_at !== null && {
      last_run: { started_at: formatTimestampMs(mask.started_at), ...(endedAt && { completed_at: endedAt }) },
    }),
  };
}
