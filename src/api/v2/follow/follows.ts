/** API routes and schemas for following an outside Postgres (docs/guides/follow.md). */
import type { Static } from 'typebox';
import { COPY_JOBS_MAX, FOLLOW_METHODS } from '../../follow/follower.ts';
import { described, enumOf, exactObject, list, map, nullable, record } from '../json-schema.ts';
import { buildName, displayName, shortText } from '../request-values.ts';
import type { RouteTable } from '../route.ts';
import { amount, bytes, count, flag, lsn, text, time } from '../values.ts';
import { cutoverWatch, lateWrite, WATCH_SECONDS_MAX } from './late-writes.ts';

const method = enumOf(...FOLLOW_METHODS);
const names = list(shortText, { maxItems: 1000 });
const pem = { type: 'string', maxLength: 500_000 } as const;

const copyJobs = described(
  { ...count, minimum: 1, maximum: COPY_JOBS_MAX },
  "How many sessions read the source's tables at once, with the logical method",
);

const exclusionNames = exactObject({ schemas: names, tables: names, extensions: names });
export type ExclusionNames = Static<typeof exclusionNames>;

const sourceFields = {
  connection_string: { type: 'string', minLength: 1, maxLength: 10_000 } as const,
  certificates: described(
    exactObject({ sslrootcert: pem, sslcert: pem, sslkey: pem, sslcrl: pem }),
    'The contents of the files that these libpq parameters would name',
  ),
};
const sourceRequest = exactObject(sourceFields, ['connection_string']);
export type SourceRequest = Static<typeof sourceRequest>;

const changeRequest = exactObject({ ...sourceFields, copy_jobs: copyJobs });
export type FollowChange = Static<typeof changeRequest>;

const checkFields = { ...sourceFields, method, pg_version: count, pg_build: buildName, exclude: exclusionNames };
const checkRequest = exactObject(checkFields, ['connection_string']);
export type FollowCheckRequest = Static<typeof checkRequest>;

const followRequest = exactObject({ ...checkFields, name: displayName, restricted: flag, copy_jobs: copyJobs }, [
  'connection_string',
  'name',
]);
export type FollowRequest = Static<typeof followRequest>;

const finding = record(
  { kind: enumOf('obstacle', 'warning'), message: text },
  {
    fix: text,
    risk: described(
      enumOf('accept_unlimited_wal'),
      'The risk that a request must accept to follow despite this warning',
    ),
  },
);

const check = record(
  {
    source: text,
    provider: text,
    source_pg_version: count,
    table_count: count,
    methods: list(record({ method, is_possible: flag, creates: list(text), findings: list(finding) })),
  },
  {
    method: described(method, 'The method that would be used. Absent if none is possible.'),
    pg_version: count,
    pg_build: text,
    role_sql: described(list(text), 'The statements that create a dedicated role for following, without a password'),
  },
);
export type FollowCheck = Static<typeof check>;

/** What Strata could not drop in a source, and the SQL that drops it. */
export const leftover = record({ source: text, reason: text, sql: list(text) });
export type Leftover = Static<typeof leftover>;

const follow = record(
  {
    project_id: text,
    project_name: text,
    branch_id: text,
    branch_name: text,
    method,
    state: described(
      enumOf('copying', 'following', 'stopped', 'ended'),
      'A follow that is stopped needs a new copy. One that has ended left an ordinary branch.',
    ),
    slot_name: text,
    exclude: record({ schemas: list(text), tables: list(text), extensions: list(text) }),
    scheduled_tables: list(record({ table: text, copied_at: time })),
    notes: list(text),
    created_at: time,
  },
  {
    source: text,
    copy_jobs: copyJobs,
    copy: record({ done_bytes: bytes, total_bytes: bytes }, { table: text }),
    copied_at: described(time, 'The end of the first copy, and the earliest time that can be branched'),
    ended_at: time,
    applied_lsn: lsn,
    lag_seconds: amount,
    retained_wal_bytes: described(bytes, 'The WAL that the source keeps for the slot'),
    safe_wal_bytes: described(bytes, 'The WAL that the source can write before the slot is lost'),
    is_slot_dropped: flag,
    stop_reason: text,
    error: text,
    failing_since: time,
    watch: described(cutoverWatch, 'What Strata has found in the source after the cutover'),
  },
);
export type Follow = Static<typeof follow>;

const changed = record({ follow, left_in_source: list(leftover) });

const login = record({
  role: text,
  connection_uri: described(text, "It has no password if the role keeps the source's, which Strata does not know."),
  pooled_connection_uri: text,
});
export type Login = Static<typeof login>;

export const followRoutes = {
  'GET /follows': {
    action: 'project.read',
    summary: 'List the branches that follow an outside Postgres, or that watch it after a cutover',
    response: record({ follows: list(follow) }),
  },
  'POST /follows/check': {
    action: 'platform.manage',
    summary: 'Check whether and how a Postgres server can be followed. Changes nothing.',
    body: exactObject({ follow: checkRequest }, ['follow']),
    response: record({ check }),
  },
  'POST /follows': {
    action: 'platform.manage',
    summary: 'Create a project whose default branch follows a Postgres server. The first copy runs in the background.',
    body: exactObject({ follow: followRequest }, ['follow']),
    status: 201,
    response: record({ follow, check }),
  },
  'POST /follows/forget': {
    action: 'platform.manage',
    summary: 'Stop reporting a slot that was left in a source, after it was dropped there or its server was removed',
    body: exactObject({ slot_name: shortText }, ['slot_name']),
    response: record({ forgotten: list(leftover) }),
  },
  'GET /projects/:project/follow': {
    action: 'project.read',
    summary: 'Get the state of following',
    response: record({ follow }),
  },
  'GET /projects/:project/follow/late_writes': {
    action: 'platform.manage',
    summary: 'List the rows that the source has written after the cutover, and that the branch lacks',
    response: record({ follow, late_writes: list(lateWrite) }),
  },
  'PATCH /projects/:project/follow': {
    action: 'platform.manage',
    summary: 'Change the address or the credentials of the source, or the load on it',
    body: exactObject({ follow: changeRequest }, ['follow']),
    response: changed,
  },
  'POST /projects/:project/follow/copy': {
    action: 'platform.manage',
    summary: 'Copy the source again. Child branches stay, and the previous copy becomes a backup branch.',
    body: nullable(exactObject({ exclude: exclusionNames, copy_jobs: copyJobs })),
    response: changed,
  },
  'POST /projects/:project/follow/cutover': {
    action: 'platform.manage',
    summary: "Wait until the source's application has stopped, verify the branch, and make it writable",
    body: nullable(
      exactObject({
        checksums: flag,
        timeout_seconds: { ...count, minimum: 1, maximum: 86_400 },
        watch_seconds: described(
          { ...count, maximum: WATCH_SECONDS_MAX },
          'How long Strata keeps the slot afterwards, to report later writes. The default is one hour.',
        ),
        passwords: described(
          map({ ...shortText, minLength: 1 }, { maxProperties: 1000 }),
          'The passwords that login roles get, by role. A role without a password gets a random one.',
        ),
      }),
    ),
    response: record({
      follow,
      left_in_source: list(leftover),
      table_count: count,
      notes: list(text),
      logins: list(login),
      warnings: list(text),
    }),
  },
  'DELETE /projects/:project/follow': {
    action: 'platform.manage',
    summary:
      'Stop following, and make the branch writable. During the first copy, this deletes the project. ' +
      'After a cutover, it ends the watch for later writes.',
    response: record({ follow, left_in_source: list(leftover), is_project_deleted: flag }),
  },
} satisfies RouteTable;
