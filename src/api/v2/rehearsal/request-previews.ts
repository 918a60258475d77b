/** Previews of merge requests, with which an author sees what a request would do. */
import type { Static } from 'typebox';
import { described, enumOf, exactObject, nullable, record } from '../json-schema.ts';
import { mergeDetails, mergeFields } from '../merges.ts';
import { id } from '../request-values.ts';
import type { RouteTable } from '../route.ts';
import { flag } from '../values.ts';

const rows = described({ type: 'integer', minimum: 1, maximum: 1000 } as const, 'The number of rows to list per table');
const avoidsRestricted = described(
  flag,
  'Whether to use no rows of a restricted target, even if the caller may read them',
);

const requestPreview = record(
  {
    ...mergeFields,
    tried_on: described(
      enumOf('target', 'masked_branch', 'schema'),
      "What the merge ran on: a copy of the target, of its masked branch, or of its schema without the target's rows",
    ),
    is_followed: described(flag, 'Whether the target follows an outside Postgres, which Strata never writes'),
  },
  mergeDetails,
);
export type RequestPreview = Static<typeof requestPreview>;

export const requestPreviewRoutes = {
  'POST /projects/:project/merge_request_previews': {
    action: 'merge.request',
    summary: 'Preview what a merge request would do, without using rows that the caller may not read',
    body: exactObject({ source_branch_id: id, branch_id: id, rows, avoid_restricted_rows: avoidsRestricted }, [
      'source_branch_id',
      'branch_id',
    ]),
    response: requestPreview,
  },
  'POST /projects/:project/merge_requests/:request/preview': {
    action: 'merge.request',
    summary: 'Preview an open merge request, without using rows that the caller may not read',
    body: nullable(exactObject({ rows })),
    response: requestPreview,
  },
} satisfies RouteTable;
